-- Two requests a second, today and a week ago. The web servers had an outage before the demo began.
INSERT INTO logs.access (host, line)
SELECT 'web-' || (1 + n % 2),
       format('203.0.113.%s - - [%s +0000] "%s%s HTTP/1.1" %s 512 "-" "curl/8.5.0" %s',
              floor(random() * 256)::int,
              to_char(now() - n * INTERVAL '0.5 seconds' - days * INTERVAL '1 day', 'DD/Mon/YYYY:HH24:MI:SS'),
              (ARRAY['GET /products/', 'GET /reviews/', 'POST /carts/'])[1 + floor(random() * random() * 3)::int],
              floor(random() * 1000)::int,
              CASE WHEN random() < failing THEN 503 ELSE 200 END,
              exp(9 + 2 * random() + 2 * failing)::int)
FROM (
  SELECT n, days, CASE WHEN days = 0 AND n BETWEEN 600 AND 840 THEN 0.7 ELSE 0.02 END::float8 AS failing
  FROM generate_series(1, 2 * :seconds) AS requests (n) CROSS JOIN (VALUES (0), (7)) AS ages (days)
) requests;

-- One payment a second.
INSERT INTO otel_logs (time, severity_number, body, attributes, service_name, resource_attributes)
SELECT now() - n * INTERVAL '1 second' - days * INTERVAL '1 day',
       CASE WHEN failed THEN 17 ELSE 9 END,
       'order ' || floor(random() * 1e6)::int || CASE WHEN failed THEN ' timed out' ELSE ' was charged' END,
       json_build_object('duration_ms', exp(4 + 2 * random())), 'checkout', '{"host.name": "pay-1"}'
FROM (
  SELECT n, days, random() < 0.03 AS failed
  FROM generate_series(1, :seconds) AS payments (n) CROSS JOIN (VALUES (0), (7)) AS ages (days)
) payments;
