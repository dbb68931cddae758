// Package deploy implements the commands of rkcy that put a project on its servers: "deploy", "compose" and "image".
//
// They run the docker command, and need nothing on a server but its Docker engine. What runs there is described by the
// project's own Dockerfile and compose file. This package owns only the order of the steps, and the secrets.
package deploy
