CREATE SCHEMA logs;

-- Raw lines of a web server, in Apache's combined format, with the microseconds of %D at the end
-- if the server logs them. After a day, events are only in the object store of --tier-url.
CREATE STREAM logs.access (
  host TEXT NOT NULL,
  line TEXT NOT NULL,
  at TIMESTAMPTZ NOT NULL GENERATED ALWAYS AS (
    to_timestamp(substring(line FROM '\[(.*?)\]'), 'DD/Mon/YYYY:HH24:MI:SS TZHTZM')),
  client TEXT GENERATED ALWAYS AS (split_part(line, ' ', 1)),
  request TEXT GENERATED ALWAYS AS (substring(line FROM '\] "(\S+ [^ ?"]*)')),
  status INT NOT NULL GENERATED ALWAYS AS (substring(line FROM '" (\d{3}) ')),
  took_us BIGINT GENERATED ALWAYS AS (substring(line FROM '" (\d+)$'))
) WITH (event_time = 'at', partitions = 3, retention = '30 days', local_retention = '1 day',
        dead_letters = 'logs.unparsed');

-- Raw lines in the format of RFC 3164, which has no year.
CREATE STREAM logs.syslog (
  year INT NOT NULL,
  line TEXT NOT NULL,
  at TIMESTAMPTZ NOT NULL GENERATED ALWAYS AS (
    to_timestamp(year || ' ' || left(line, 15), 'YYYY Mon DD HH24:MI:SS')),
  host TEXT NOT NULL GENERATED ALWAYS AS (substring(line FROM '^.{15} (\S+) ')),
  program TEXT NOT NULL GENERATED ALWAYS AS (substring(line FROM '^.{15} \S+ ([^\[: ]+)')),
  message TEXT NOT NULL GENERATED ALWAYS AS (substring(line FROM '^.{15} \S+ [^ ]*: *(.*)$'))
) WITH (event_time = 'at', retention = '30 days', local_retention = '1 day',
        dead_letters = 'logs.unparsed');

-- The option `dead_letters` has created this stream, without a retention.
ALTER STREAM logs.unparsed SET (retention = '30 days');

-- The stream that OTLP exports go to. It is created here so that views can read it from the start.
CREATE STREAM otel_logs (
  time TIMESTAMPTZ NOT NULL, observed_time TIMESTAMPTZ, severity_number INTEGER, severity_text TEXT,
  body TEXT, event_name TEXT, trace_id TEXT, span_id TEXT, attributes JSON, service_name TEXT,
  resource_attributes JSON, scope_name TEXT, scope_version TEXT, scope_attributes JSON
) WITH (event_time = 'time', retention = '30 days', local_retention = '1 day');

-- All three in one shape. OTLP delivers at least once, so its repeated records are dropped.
CREATE VIEW logs.entries AS
SELECT at, host, 'web' AS service, status >= 500 AS is_error, took_us / 1000::float8 AS took_ms,
       coalesce(request, 'no request') AS message
FROM logs.access
UNION ALL
SELECT at, host, program, message ~* 'error|fail|invalid', NULL, message FROM logs.syslog
UNION ALL
SELECT DISTINCT time, resource_attributes->>'host.name', service_name, severity_number >= 17,
       (attributes->>'duration_ms')::float8, body
FROM otel_logs;

-- A minute is kept, and takes late entries, until it has served as the week before.
CREATE MATERIALIZED VIEW logs.minutes
WITH (retention = '8 days', final_after = '8 days', idle_after = '1 hour') AS
SELECT service, date_trunc('minute', at) AS minute, count(*) AS entries,
       count(*) FILTER (WHERE is_error) AS errors,
       approx_percentile_cont(took_ms, 0.5) AS p50_ms, approx_percentile_cont(took_ms, 0.99) AS p99_ms
FROM logs.entries GROUP BY 1, 2 ORDER BY 1, 2 DESC;

-- Each minute of the last hour beside the same minute of the week before.
CREATE MATERIALIZED VIEW logs.weekly WITH (history = '1 hour') AS
SELECT m.service, m.minute, m.entries, m.errors / m.entries::float8 AS error_rate,
       w.errors / w.entries::float8 AS week_ago, m.p50_ms, m.p99_ms
FROM logs.minutes m
LEFT JOIN logs.minutes w ON w.service = m.service AND w.minute + INTERVAL '7 days' = m.minute
WHERE m.minute > now() - INTERVAL '1 hour'
ORDER BY m.service, m.minute DESC;

-- An alert has no rate, so that it is sent once and not whenever its rate changes.
CREATE MATERIALIZED VIEW logs.alerts WITH (history = '1 day') AS
SELECT minute, service FROM logs.weekly
WHERE entries >= 10 AND error_rate > 3 * week_ago + 0.25 ORDER BY minute DESC, service;

-- A template is a message without the words that contain digits.
CREATE MATERIALIZED VIEW logs.templates WITH (final_after = '1 hour', idle_after = '1 hour') AS
SELECT service, regexp_replace(message, '[\w.:-]*\d[\w.:-]*', '<*>', 'g') AS template,
       count(*) AS entries, max(at) AS last_at
FROM logs.entries WHERE at > now() - INTERVAL '1 hour' GROUP BY 1, 2 ORDER BY 1, 3 DESC, 2;

CREATE MATERIALIZED VIEW logs.silent_hosts WITH (final_after = '1 hour', idle_after = '1 hour') AS
SELECT host, max(at) AS last_at FROM logs.entries GROUP BY host
HAVING max(at) < now() - INTERVAL '10 minutes' ORDER BY host;

-- What a minute of each service usually looks like, to score how unusual one is.
CREATE MATERIALIZED VIEW logs.usual WITH (history = '1 hour') AS
SELECT service, gaussian_model(entries, errors / entries::float8) AS model
FROM logs.minutes GROUP BY service ORDER BY service;

-- The demo's pager appends the body of each request to this stream, so that the page can show it.
CREATE STREAM logs.pager (data JSON NOT NULL) WITH (unknown_fields = 'ignore', retention = '7 days');

CREATE MATERIALIZED VIEW logs.notifications AS
SELECT _appended_at AS received_at, data->0->>'change' AS change,
       data->0->'row'->>'service' AS service, (data->0->'row'->>'minute')::timestamptz AS minute
FROM logs.pager ORDER BY received_at DESC LIMIT 50;

-- Each alert is posted when it is raised and when it is cleared. Set the address with `psql -v`.
CREATE SERVER pager FOREIGN DATA WRAPPER http OPTIONS (url :'pager');
CREATE SINK alerts FROM logs.alerts INTO :'pager' WITH (batch_rows = 1);
