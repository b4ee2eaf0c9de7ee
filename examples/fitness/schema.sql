CREATE SCHEMA fitness;

CREATE TABLE fitness.athletes (athlete_id INT PRIMARY KEY, name TEXT NOT NULL);

CREATE TABLE fitness.segments (
  segment_id INT PRIMARY KEY,
  name TEXT NOT NULL,
  length_m DOUBLE PRECISION NOT NULL,
  climb_m DOUBLE PRECISION NOT NULL
);

-- Efforts are a table, because a flagged one is deleted. An upload may come years late.
CREATE TABLE fitness.efforts (
  effort_id BIGINT PRIMARY KEY,
  segment_id INT NOT NULL,
  athlete_id INT NOT NULL,
  elapsed_s DOUBLE PRECISION NOT NULL CHECK (elapsed_s > 0),
  started_at TIMESTAMPTZ NOT NULL
) WITH (partitions = 3);

-- One row for each direction of a road. `x` and `y` are where it ends, in metres.
CREATE TABLE fitness.roads (
  source INT,
  target INT,
  x DOUBLE PRECISION NOT NULL,
  y DOUBLE PRECISION NOT NULL,
  length_m DOUBLE PRECISION NOT NULL,
  climb_m DOUBLE PRECISION NOT NULL,
  PRIMARY KEY (source, target)
);

-- A rider has passed along a road, and has had to stop on it for so long.
CREATE STREAM fitness.passes (
  source INT NOT NULL,
  target INT NOT NULL,
  stopped_s INT NOT NULL,
  at TIMESTAMPTZ NOT NULL DEFAULT now()
) PARTITION BY (source) WITH (event_time = 'at', partitions = 3, retention = '7 days');

-- The leaderboards store each athlete's best time. Their indexes give every athlete's place.
CREATE MATERIALIZED VIEW fitness.best AS
SELECT athlete_id, segment_id, min(elapsed_s) AS best_s, count(*) AS efforts
FROM fitness.efforts GROUP BY athlete_id, segment_id ORDER BY athlete_id, segment_id;

CREATE INDEX leaderboard ON fitness.best (segment_id, best_s);

-- The first ten of each segment, with their names.
CREATE MATERIALIZED VIEW fitness.leaders AS
SELECT segment_id, place, athlete_id, name, best_s FROM (
  SELECT *, rank() OVER (PARTITION BY segment_id ORDER BY best_s) AS place FROM fitness.best
) ranked JOIN fitness.athletes USING (athlete_id)
WHERE place <= 10 ORDER BY segment_id, place;

CREATE MATERIALIZED VIEW fitness.best_of_year AS
SELECT athlete_id, segment_id, extract(year FROM started_at)::int AS year, min(elapsed_s) AS best_s
FROM fitness.efforts GROUP BY 1, 2, 3 ORDER BY 1, 2, 3;

CREATE INDEX leaderboard_of_year ON fitness.best_of_year (segment_id, year, best_s);

-- Each athlete's time as a function of length and climb. A deleted effort leaves the model.
CREATE MATERIALIZED VIEW fitness.pace AS
SELECT athlete_id, linear_regression(elapsed_s, length_m, climb_m) AS model
FROM fitness.efforts JOIN fitness.segments USING (segment_id)
GROUP BY athlete_id ORDER BY athlete_id;

-- What each road costs, by each of the four preferences. Only the last hour's passes count.
CREATE MATERIALIZED VIEW fitness.road_costs AS
SELECT source, target, x, y, length_m, climb_m,
       length_m / (1 + ln(1 + coalesce(passes, 0)::float8)) AS popularity,
       length_m AS distance,
       length_m + 50 * climb_m AS elevation,
       length_m + 20 * coalesce(stopped_s, 0) AS interruptions
FROM fitness.roads LEFT JOIN (
  SELECT source, target, count(*) AS passes, avg(stopped_s::float8) AS stopped_s
  FROM fitness.passes WHERE at > now() - INTERVAL '1 hour' GROUP BY source, target
) counted USING (source, target)
ORDER BY source, target;
