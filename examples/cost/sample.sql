-- Prices rose by a tenth ten days ago.
INSERT INTO finance.prices
SELECT sku, valid_from, valid_to, price * factor
FROM (VALUES ('vm-hour', 0.192), ('gpu-hour', 2.48), ('egress-gb', 0.09)) AS skus (sku, price),
     (VALUES (current_date - 365, current_date - 10, 1.0), (current_date - 10, DATE '9999-12-31', 1.1))
       AS periods (valid_from, valid_to, factor);

INSERT INTO cost.resources
SELECT 'aws-' || n,
       json_build_object('team', (ARRAY['search', 'checkout', 'learning', 'platform'])[1 + n % 4])
FROM generate_series(0, 22) AS resources (n);

-- Four weeks of hourly samples, which grow slowly.
INSERT INTO cost.usage
SELECT 'aws-' || n,
       CASE WHEN n % 4 = 2 THEN 'gpu-hour' WHEN hour % 2 = 0 THEN 'vm-hour' ELSE 'egress-gb' END,
       random() * (1 + hour / 2000.0) * CASE WHEN n % 4 = 2 THEN 2 ELSE 7 + 3 * (n % 4) END,
       date_trunc('day', now()) - INTERVAL '28 days' + hour * INTERVAL '1 hour'
FROM generate_series(0, 23) AS resources (n), generate_series(0, 28 * 24 - 1) AS hours (hour);

-- The cloud has billed them at those prices, less a discount of up to 3 %.
INSERT INTO cost.bills
SELECT 'AWS', resource_id, day, quantity * unit_price * (1 - 0.03 * random())
FROM cost.daily JOIN finance.prices USING (sku)
WHERE valid_from <= day::date AND day::date < valid_to;

-- The list has the new price of a GPU ten times too low. The page has a button for that.
UPDATE finance.prices SET unit_price = unit_price / 10 WHERE sku = 'gpu-hour' AND valid_to > current_date;
