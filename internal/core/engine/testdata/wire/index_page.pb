
valueentries