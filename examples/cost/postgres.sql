-- The price list, which stays in PostgreSQL. A price holds from `valid_from` until before `valid_to`.
CREATE SCHEMA finance;

CREATE TABLE finance.prices (
  sku TEXT,
  valid_from DATE,
  valid_to DATE NOT NULL,
  unit_price NUMERIC(12, 6) NOT NULL,
  PRIMARY KEY (sku, valid_from)
);

CREATE TABLE finance.budgets (team TEXT PRIMARY KEY, per_30_days NUMERIC(12, 2) NOT NULL);
INSERT INTO finance.budgets VALUES
  ('search', 3000), ('checkout', 4500), ('learning', 10000), ('platform', 6000);
