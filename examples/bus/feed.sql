-- A change is merged every second, and has that second as its number. Each service has its own pace.
-- Every seventh build fails.
INSERT INTO bus.messages (message_id, topic, object, change, author, at)
SELECT gen_random_uuid()::text,
       'org.example.' || CASE WHEN step = 2 AND change % 7 = 0 THEN 'ci.build.failed' ELSE topic END,
       (ARRAY['api', 'billing', 'gateway', 'search', 'web'])[1 + service],
       left(md5(change::text), 10),
       (ARRAY['ada', 'bruno', 'chen', 'dara', 'emil', 'farah'])[1 + change % 6],
       now() - (n - random()) * INTERVAL '1 second'
FROM (
  SELECT *, floor(extract(epoch FROM now()))::bigint - n - step * (2 + service) AS change
  FROM generate_series(1, :seconds) AS seconds (n), generate_series(0, 4) AS services (service), bus.steps
) due
WHERE ascii(md5(change::text)) % 5 = service AND NOT (step = 3 AND change % 7 = 0);
