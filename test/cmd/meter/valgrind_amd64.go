package main

// requestOfValgrind makes a client request, which is a code and five arguments. It does nothing outside valgrind.
//
//go:noescape
func requestOfValgrind(request *[6]uint64)
