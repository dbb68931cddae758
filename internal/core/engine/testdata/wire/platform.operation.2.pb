‚
idauthor"action*subject2reason:outcomeB%
concerntarget"schedule*sourceJ
concerntarget"keysR
concernkey