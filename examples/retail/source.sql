-- Copies all tables of postgres.sql and follows their changes. Needs a server named `shop`.
CREATE SCHEMA shop;
CREATE SOURCE shop FROM SERVER shop SCHEMA shop INTO SCHEMA shop;
