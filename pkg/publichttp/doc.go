// Package publichttp sends requests to URLs that users have chosen, such as those of webhooks. With an ordinary client,
// such a URL could reach your own network, or the credentials of a cloud's metadata service.
//
// The client checks the address of each connection, so a name that changes its address does not get around it.
package publichttp
