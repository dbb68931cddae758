// Package nodetest runs the nodes of a platform in the test's process, on a broker and PostgreSQL. [Platform] does so
// for any application, and package rpgtest for the rpg. A package that uses it calls devpostgres.Main in its TestMain.
package nodetest
