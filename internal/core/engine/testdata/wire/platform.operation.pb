W
idauthor"action*subject2reason:outcomeB%
concerntarget"schedule*source