-- Five orders a second, each of three records of the customer's favourite genre.
INSERT INTO retail.order_lines
SELECT order_id, order_id % 9973, order_id % 9973 % 5 + 5 * floor(random() * 8), now() - n * INTERVAL '0.2 seconds'
FROM (
  SELECT n, (extract(epoch FROM now()) * 1000)::bigint - n AS order_id
  FROM generate_series(1, 5 * :seconds) AS orders (n)
) orders CROSS JOIN generate_series(1, 3) AS lines (line);

-- Twenty votes a second. Some reviews are more helpful than others.
INSERT INTO retail.votes
SELECT review_id, 200 + floor(random() * 500), random() < (1 + review_id % 9) / 10.0
FROM (SELECT floor(random() * 480)::int AS review_id FROM generate_series(1, 20 * :seconds)) drawn
ON CONFLICT DO NOTHING;
