J
idcauseremedy