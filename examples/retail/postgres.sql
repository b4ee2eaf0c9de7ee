-- The shop's catalog, which stays in PostgreSQL.
CREATE SCHEMA shop;

CREATE TABLE shop.genres (genre_id INT PRIMARY KEY, name TEXT NOT NULL);
INSERT INTO shop.genres VALUES (0, 'jazz'), (1, 'rock'), (2, 'folk'), (3, 'opera'), (4, 'soul');

CREATE TABLE shop.products (
  product_id INT PRIMARY KEY,
  title TEXT NOT NULL,
  genre_id INT NOT NULL,
  price NUMERIC(8, 2) NOT NULL
);
