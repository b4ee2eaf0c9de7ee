-- Five efforts a second.
INSERT INTO fitness.efforts
SELECT (extract(epoch FROM now()) * 1000)::bigint - n, segment_id, athlete_id,
       (length_m / 9 + 2.5 * climb_m) * (1 + athlete_id * 37 % 100 / 300.0) * (1 + random() / 2),
       now() - n * INTERVAL '0.2 seconds'
FROM (
  SELECT n, n % 3 AS segment_id, floor(random() * 180)::int AS athlete_id
  FROM generate_series(1, 5 * :seconds) AS efforts (n)
) drawn JOIN fitness.segments USING (segment_id) JOIN fitness.athletes USING (athlete_id)
ON CONFLICT DO NOTHING;

-- Riders like the western and northern edges of the town. The lights are in the north-western half.
INSERT INTO fitness.passes
SELECT source, target, floor(random() * CASE WHEN x < y + 600 THEN 60 ELSE 3 END),
       now() - n * INTERVAL '0.02 seconds'
FROM (
  SELECT n, floor(random() * 400)::int AS source FROM generate_series(1, 10 * :seconds) AS passes (n)
) drawn JOIN fitness.roads USING (source)
WHERE x < 500 OR y > 3300 OR n % 10 = 0;
