CREATE SCHEMA cost;

CREATE STREAM cost.usage (
  resource_id TEXT NOT NULL,
  sku TEXT NOT NULL,
  quantity NUMERIC(12, 3) NOT NULL,
  at TIMESTAMPTZ NOT NULL
) PARTITION BY (resource_id) WITH (event_time = 'at', partitions = 3, retention = '35 days');

-- A later file of tags replaces a resource's earlier ones.
CREATE TABLE cost.resources (resource_id TEXT PRIMARY KEY, tags JSON);

-- The columns of FOCUS 1.0 that are used here.
CREATE STREAM cost.bills (
  providername TEXT, resourceid TEXT, chargeperiodstart TIMESTAMPTZ, billedcost NUMERIC(26, 14)
) WITH (retention = '400 days');

-- Usage is summed by day first. The sums outlast the samples, and a corrected price re-rates only them.
CREATE MATERIALIZED VIEW cost.daily WITH (retention = '400 days') AS
SELECT tumble(at, INTERVAL '1 day') AS day, resource_id, sku, sum(quantity) AS quantity
FROM cost.usage GROUP BY 1, 2, 3;

-- The last 30 days, each at the prices that were valid on it. The views below share this join.
CREATE MATERIALIZED VIEW cost.rated AS
SELECT coalesce(r.tags->>'team', 'untagged') AS team, u.sku, u.day::date AS day,
       sum(u.quantity * p.unit_price) AS estimate
FROM cost.daily u
JOIN finance.prices p ON p.sku = u.sku AND p.valid_from <= u.day::date AND u.day::date < p.valid_to
LEFT JOIN cost.resources r ON r.resource_id = u.resource_id
WHERE u.day > now() - INTERVAL '30 days'
GROUP BY 1, 2, 3 ORDER BY 1, 2, 3;

CREATE MATERIALIZED VIEW cost.by_team AS
SELECT rank() OVER (ORDER BY estimate DESC) AS place, team, estimate, per_30_days AS budget
FROM (SELECT team, sum(estimate) AS estimate FROM cost.rated GROUP BY team) totals
LEFT JOIN finance.budgets USING (team) ORDER BY place, team;

CREATE MATERIALIZED VIEW cost.against_bill AS
WITH estimated AS (
  SELECT team, day, sum(estimate) AS estimate FROM cost.rated GROUP BY team, day
), billed AS (
  SELECT coalesce(r.tags->>'team', 'untagged') AS team, chargeperiodstart::date AS day,
         sum(billedcost) AS billed
  FROM cost.bills b LEFT JOIN cost.resources r ON r.resource_id = b.resourceid
  WHERE chargeperiodstart > now() - INTERVAL '30 days'
  GROUP BY 1, 2
)
SELECT team, day, estimate, billed, billed - estimate AS gap
FROM estimated FULL JOIN billed USING (team, day) ORDER BY team, day DESC;

-- A line through each team's complete days. It is fitted again when the past is re-rated.
CREATE MATERIALIZED VIEW cost.trend WITH (history = '1 hour') AS
SELECT team, max(day) AS last_day, linear_regression(estimate, day - DATE '1970-01-01') AS model
FROM cost.against_bill WHERE estimate IS NOT NULL AND day < current_date
GROUP BY team ORDER BY team;

-- Each team is a user with this role. The same policy serves all of them, also in subscriptions.
CREATE ROLE teams;
GRANT SELECT ON cost.rated TO teams;
GRANT SELECT ON cost.by_team TO teams;
GRANT SELECT ON cost.against_bill TO teams;
GRANT SELECT ON cost.trend TO teams;
CREATE POLICY own_team ON cost.rated TO teams USING (team = current_user);
CREATE POLICY own_team ON cost.by_team TO teams USING (team = current_user);
CREATE POLICY own_team ON cost.against_bill TO teams USING (team = current_user);
CREATE POLICY own_team ON cost.trend TO teams USING (team = current_user);
