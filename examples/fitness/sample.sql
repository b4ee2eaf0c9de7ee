INSERT INTO fitness.athletes
SELECT n, (ARRAY['Ada', 'Bruno', 'Chen', 'Dara', 'Emil', 'Farah', 'Gus', 'Hana'])[1 + n % 8]
         || ' ' || chr((65 + n % 23)::int) || '.'
FROM generate_series(0, 179) AS athletes (n);

INSERT INTO fitness.segments VALUES
  (0, 'Castle Hill', 1200, 80), (1, 'River Path', 3000, 20), (2, 'Quarry Climb', 5200, 310);

-- A ride of the page's athlete, and one that was made in a car.
INSERT INTO fitness.efforts VALUES (-2, 1, 7, 512.4, now()), (-1, 1, 42, 148.2, now());

-- A town of 20 by 20 crossings, with a hill in its middle.
INSERT INTO fitness.roads
WITH places AS (
  SELECT n, 200 * (n % 20) + 50 * sin(n * n) AS x, 200 * (n / 20) + 50 * cos(n * n * n) AS y
  FROM generate_series(0, 399) AS crossings (n)
), crossings AS (
  SELECT *, 120 * exp(-(power(x - 1900, 2) + power(y - 1900, 2)) / 810000) AS height FROM places
)
SELECT a.n, b.n, b.x, b.y, sqrt(power(a.x - b.x, 2) + power(a.y - b.y, 2)),
       greatest(0, b.height - a.height)
FROM crossings a JOIN crossings b ON abs(a.n / 20 - b.n / 20) + abs(a.n % 20 - b.n % 20) = 1;
