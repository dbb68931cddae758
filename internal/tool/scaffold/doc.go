// Package scaffold implements the rkcy commands that work on projects: new creates one, gen
// generates its code, and import, guard and eject manage existing tables.
package scaffold
