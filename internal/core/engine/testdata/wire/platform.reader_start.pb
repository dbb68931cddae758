B>
%
concerntarget"schedule*sourcegrouptopic"*2