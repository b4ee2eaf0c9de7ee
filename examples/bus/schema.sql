CREATE SCHEMA bus;

-- Kafka producers see this stream as the topic `bus.messages`, and send its rows as JSON.
CREATE STREAM bus.messages (
  message_id TEXT NOT NULL,
  topic TEXT NOT NULL,
  object TEXT NOT NULL,
  change TEXT,
  author TEXT,
  at TIMESTAMPTZ NOT NULL,
  body JSON
) PARTITION BY (object) WITH (event_time = 'at', partitions = 3, retention = '30 days');

-- The last message about each object, by its own time and not by its arrival.
CREATE MATERIALIZED VIEW bus.objects AS
SELECT object, last_value(topic ORDER BY at, message_id) AS topic,
       last_value(change ORDER BY at, message_id) AS change, max(at) AS at, count(*) AS messages
FROM bus.messages GROUP BY object;

CREATE MATERIALIZED VIEW bus.topics AS
SELECT topic, count(*) AS messages FROM bus.messages
WHERE at > now() - INTERVAL '1 hour' GROUP BY topic ORDER BY topic;

-- The newest messages, for the page's timeline.
CREATE MATERIALIZED VIEW bus.timeline AS
SELECT at, message_id, topic, object, change, author FROM bus.messages
ORDER BY at DESC, message_id LIMIT 200;

-- Each change of the last week, followed from its merge to its first deployment.
CREATE MATERIALIZED VIEW bus.deploys AS
SELECT object, deployed_at, change, extract(epoch FROM deployed_at - merged_at)::float8 / 60 AS minutes
FROM (
  SELECT object, change,
         min(at) FILTER (WHERE topic LIKE '%.git.merged') AS merged_at,
         min(at) FILTER (WHERE topic LIKE '%.deploy.done') AS deployed_at
  FROM bus.messages WHERE at > now() - INTERVAL '7 days' GROUP BY object, change
) followed
WHERE merged_at IS NOT NULL AND deployed_at IS NOT NULL
ORDER BY object, deployed_at DESC, change;

CREATE MATERIALIZED VIEW bus.lead_times WITH (history = '1 hour') AS
SELECT object, count(*) AS deploys, avg(minutes) AS mean_minutes, max(minutes) AS longest_minutes
FROM bus.deploys GROUP BY object ORDER BY object;
