# A patch for every Deployment that mounts the file of API keys, if there is one. Roles
# without an edge need it too, because only an admin may profile them.
- op: add
  path: /spec/template/spec/containers/0/volumeMounts/-
  value: {name: keys, mountPath: /etc/rpg-keys, readOnly: true}
- op: add
  path: /spec/template/spec/volumes/-
  value: {name: keys, secret: {secretName: rpg-keys, optional: true}}
