-- The schema that the programs without migrations inspect.
CREATE TABLE items (
    id SERIAL PRIMARY KEY,
    name VARCHAR(30) NOT NULL UNIQUE,
    kind TEXT DEFAULT 'tool',
    stock INTEGER CONSTRAINT not_negative CHECK (stock >= 0)
);
CREATE INDEX by_kind ON items (kind, stock DESC);
COMMENT ON TABLE items IS 'for sale';
COMMENT ON COLUMN items.kind IS 'a shelf';
CREATE MATERIALIZED VIEW totals AS SELECT kind, sum(stock) AS total FROM items GROUP BY kind;
INSERT INTO items (name, stock) VALUES ('saw', 2), ('axe', 3);
