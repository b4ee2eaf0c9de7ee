-- Needs a server named `finance` for the database that has the table of postgres.sql, and one named
-- `lake` for the bucket or directory that has the tags and bills.
CREATE SCHEMA cost;

CREATE STREAM cost.usage (
  resource_id TEXT NOT NULL,
  sku TEXT NOT NULL,
  quantity NUMERIC(12, 3) NOT NULL,
  at TIMESTAMPTZ NOT NULL
) PARTITION BY (resource_id) WITH (event_time = 'at', partitions = 3);

CREATE FOREIGN TABLE cost.price_list SERVER finance OPTIONS (table_name 'prices');
CREATE SOURCE cost_prices FROM cost.price_list INTO cost.prices;

-- A later file of tags replaces a resource's earlier ones.
CREATE TABLE cost.resources (resource_id TEXT PRIMARY KEY, tags JSON);
CREATE FOREIGN TABLE cost.inventory (resource_id TEXT, tags JSON)
  SERVER lake OPTIONS (path 'tags', format 'json');
CREATE SOURCE cost_tags FROM cost.inventory INTO cost.resources WITH (interval = '1s');

-- The columns of FOCUS 1.0 that are used here. One cloud delivers Parquet, and the other CSV.
CREATE FOREIGN TABLE cost.aws_export (
  providername TEXT, resourceid TEXT, chargeperiodstart TIMESTAMPTZ, billedcost NUMERIC(26, 14)
) SERVER lake OPTIONS (path 'bills/aws', format 'parquet');
CREATE FOREIGN TABLE cost.azure_export (
  providername TEXT, resourceid TEXT, chargeperiodstart TIMESTAMPTZ, billedcost NUMERIC(26, 14)
) SERVER lake OPTIONS (path 'bills/azure', format 'csv');
CREATE SOURCE cost_aws FROM cost.aws_export INTO cost.aws_bill WITH (interval = '1s');
CREATE SOURCE cost_azure FROM cost.azure_export INTO cost.azure_bill WITH (interval = '1s');

-- Usage is summed by day first, so a corrected price re-rates days and not every sample.
CREATE VIEW cost.rated AS
SELECT coalesce(r.tags->>'team', 'untagged') AS team, u.sku, u.day,
       u.quantity * p.unit_price AS estimate
FROM (
  SELECT resource_id, sku, at::date AS day, sum(quantity) AS quantity FROM cost.usage GROUP BY 1, 2, 3
) u
JOIN cost.prices p ON p.sku = u.sku AND p.valid_from <= u.day AND u.day < p.valid_to
LEFT JOIN cost.resources r ON r.resource_id = u.resource_id;

CREATE MATERIALIZED VIEW cost.by_team WITH (dataflow = true) AS
SELECT rank() OVER (ORDER BY sum(estimate) DESC) AS place, team, sum(estimate) AS estimate
FROM cost.rated GROUP BY team ORDER BY place, team;

CREATE MATERIALIZED VIEW cost.by_sku WITH (dataflow = true) AS
SELECT team, sku, sum(estimate) AS estimate FROM cost.rated GROUP BY team, sku ORDER BY team, sku;

CREATE MATERIALIZED VIEW cost.against_bill WITH (dataflow = true) AS
WITH estimated AS (
  SELECT team, day, sum(estimate) AS estimate FROM cost.rated GROUP BY team, day
), billed AS (
  SELECT coalesce(r.tags->>'team', 'untagged') AS team, chargeperiodstart::date AS day,
         sum(billedcost) AS billed
  FROM (SELECT * FROM cost.aws_bill UNION ALL SELECT * FROM cost.azure_bill) b
  LEFT JOIN cost.resources r ON r.resource_id = b.resourceid
  GROUP BY 1, 2
)
SELECT team, day, estimate, billed, billed - estimate AS gap
FROM estimated FULL JOIN billed USING (team, day) ORDER BY team, day DESC;

-- Each team's daily cost as a line over time. It is fitted again when the past is re-rated.
CREATE MATERIALIZED VIEW cost.trend WITH (dataflow = true) AS
SELECT team, max(day) AS last_day, linear_regression(estimate, day - DATE '1970-01-01') AS model
FROM (SELECT team, day, sum(estimate) AS estimate FROM cost.rated GROUP BY team, day) daily
GROUP BY team ORDER BY team;
