-- The stream and views of `alluvium demo`. Retention and the fixed number of cabs bound their size.

CREATE STREAM trips (
  trip_id BIGINT NOT NULL,
  city TEXT NOT NULL,
  cab TEXT NOT NULL,
  km DOUBLE PRECISION NOT NULL,
  fare NUMERIC(8, 2) NOT NULL,
  ended_at TIMESTAMPTZ NOT NULL
) PARTITION BY (city) WITH (event_time = 'ended_at', partitions = 2, retention = '1 hour');

CREATE MATERIALIZED VIEW cab_totals AS
  SELECT city, cab, count(*) AS trips, sum(fare) AS revenue, max(km) AS longest_km
  FROM trips GROUP BY city, cab;

CREATE MATERIALIZED VIEW leaderboard AS
  SELECT rank() OVER (ORDER BY revenue DESC) AS place, cab, city, trips, revenue
  FROM cab_totals ORDER BY place, cab LIMIT 10;

CREATE MATERIALIZED VIEW per_minute WITH (retention = '1 hour') AS
  SELECT tumble(ended_at, INTERVAL '1 minute') AS minute, city, count(*) AS trips,
    sum(fare) AS revenue
  FROM trips GROUP BY 1, 2;
