-- Tables of a shop, as it has had them for years.
CREATE TABLE product (
    id   serial      PRIMARY KEY,
    name varchar(40) NOT NULL
);
CREATE TABLE stock (
    product_id integer       PRIMARY KEY REFERENCES product,
    sku        text          NOT NULL UNIQUE,
    amount     integer       NOT NULL DEFAULT 0 CHECK (amount >= 0),
    price      numeric(10,2) NOT NULL,
    note       varchar,
    changed    timestamptz   NOT NULL DEFAULT now()
);
CREATE TABLE reservation (
    id      uuid    PRIMARY KEY,
    product integer NOT NULL REFERENCES stock,
    shelf   text,
    place   integer,
    UNIQUE (shelf, place)
);
INSERT INTO product (name) SELECT 'p' || n FROM generate_series(1, 20) AS n;
INSERT INTO stock SELECT id, 's' || id, id, id / 3.0 FROM product;
INSERT INTO reservation SELECT gen_random_uuid(), id, 'a', id FROM product;
