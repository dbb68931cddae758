‘
idauthor"action*subject2reason:outcomeB%
concerntarget"schedule*sourceJ(
concerntarget"keys*index2parentR
concernkey