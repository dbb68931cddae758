R'
name (2failure:of@HP
Z