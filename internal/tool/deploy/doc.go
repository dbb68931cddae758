// Package deploy implements the commands of rkcy that put a project on its servers, and keep it running there.
//
// They run the docker command, and need nothing on a server but its Docker engine. The directory stack describes what
// runs there. It is part of this package, and not of a project, so that upgrading the module upgrades it.
//
// The commands keep no state of their own. They learn what a server has from its images, containers and volumes, so
// each can be repeated after an interruption, and from another machine.
package deploy
