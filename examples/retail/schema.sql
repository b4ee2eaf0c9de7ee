CREATE SCHEMA retail;

CREATE STREAM retail.order_lines (
  order_id BIGINT NOT NULL,
  customer_id BIGINT NOT NULL,
  product_id INT NOT NULL,
  ordered_at TIMESTAMPTZ NOT NULL DEFAULT now()
) PARTITION BY (order_id) WITH (event_time = 'ordered_at', partitions = 3, retention = '90 days');

-- Reviews and votes are tables, because they can be changed and withdrawn.
CREATE TABLE retail.reviews (
  review_id BIGINT PRIMARY KEY,
  product_id INT NOT NULL,
  customer_id BIGINT NOT NULL,
  author TEXT NOT NULL,
  stars INT NOT NULL CHECK (stars BETWEEN 1 AND 5),
  body TEXT NOT NULL
);

CREATE TABLE retail.votes (
  review_id BIGINT,
  customer_id BIGINT,
  helpful BOOLEAN NOT NULL,
  PRIMARY KEY (review_id, customer_id)
) WITH (partitions = 3);

-- A product's score starts as if it had ten reviews of 3.5 stars.
CREATE MATERIALIZED VIEW retail.ratings AS
SELECT p.product_id, p.title, g.name AS genre, p.price, count(r.stars) AS reviews,
       (35 + coalesce(sum(r.stars), 0))::float8 / (10 + count(r.stars)) AS score
FROM shop.products p JOIN shop.genres g ON g.genre_id = p.genre_id
LEFT JOIN retail.reviews r ON r.product_id = p.product_id
GROUP BY p.product_id, p.title, g.name, p.price
ORDER BY p.product_id;

CREATE INDEX best_rated ON retail.ratings (score DESC, product_id);

-- The five most helpful reviews of each product, by the lower end of the 95 % Wilson interval.
CREATE MATERIALIZED VIEW retail.top_reviews AS
WITH counted AS (
  SELECT review_id, count(*) FILTER (WHERE helpful) AS helpful, count(*) AS votes
  FROM retail.votes GROUP BY review_id
), scored AS (
  SELECT r.product_id, r.review_id, r.customer_id, r.author, r.stars, r.body,
         coalesce(helpful, 0) AS helpful, coalesce(votes, 0) AS votes,
         CASE WHEN helpful > 0 THEN
           (helpful + 1.9208 - 1.96 * sqrt(helpful * (votes - helpful) / votes::float8 + 0.9604))
           / (votes + 3.8416)
         ELSE 0 END AS wilson
  FROM retail.reviews r LEFT JOIN counted c ON c.review_id = r.review_id
)
SELECT * FROM (
  SELECT *, row_number() OVER (PARTITION BY product_id ORDER BY wilson DESC, review_id) AS place
  FROM scored
) ranked WHERE place <= 5 ORDER BY product_id, place;

-- The five products that share the most orders of the last 30 days with each product.
CREATE MATERIALIZED VIEW retail.also_bought AS
WITH recent AS (
  SELECT order_id, customer_id, product_id FROM retail.order_lines
  WHERE ordered_at > now() - INTERVAL '30 days'
), pairs AS (
  SELECT a.product_id, b.product_id AS other_id, count(DISTINCT a.order_id) AS orders
  FROM recent a JOIN recent b USING (order_id, customer_id)
  WHERE b.product_id <> a.product_id
  GROUP BY a.product_id, b.product_id
), ranked AS (
  SELECT *, row_number() OVER (PARTITION BY product_id ORDER BY orders DESC, other_id) AS place
  FROM pairs
)
SELECT r.product_id, r.place, r.other_id, p.title, r.orders
FROM ranked r JOIN shop.products p ON p.product_id = r.other_id
WHERE r.place <= 5 ORDER BY r.product_id, r.place;

-- The sales of the last hour, each at the price that the catalog had when the order arrived.
CREATE MATERIALIZED VIEW retail.sales AS
SELECT o.product_id, p.price, count(*) AS copies, sum(p.price) AS revenue
FROM retail.order_lines o
JOIN shop.products FOR SYSTEM_TIME AS OF o._appended_at p ON p.product_id = o.product_id
WHERE o.ordered_at > now() - INTERVAL '1 hour'
GROUP BY o.product_id, p.price ORDER BY o.product_id, p.price;
