
member 