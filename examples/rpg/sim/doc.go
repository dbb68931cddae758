// Package sim generates load on the game's edge and then checks that no update was lost or
// duplicated. It keeps a model of the expected state and compares it with the processors' responses
// and with every database.
//
//	choose ► send ► model: ok applies, rejected does not, unknown may
//	                  │
//	        at the end ├► read everything through the edge, resolve unknown outcomes
//	                  └► wait for the databases, read every row ► differences
//
// Every response is also checked during the load. It must reflect all operations acknowledged
// before the request, and only operations started before the response.
package sim
