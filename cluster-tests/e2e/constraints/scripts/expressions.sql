-- Stored expressions keep their meaning.
CREATE TABLE c (id int PRIMARY KEY CHECK (- -id BETWEEN SYMMETRIC 9 AND 0), j jsonb CHECK (j ? 'a' AND j ?& ARRAY['a']), s text CHECK (s <> 'a''''b'), r real)
CREATE UNIQUE INDEX ON c (s) WHERE j ? 'b'
ALTER TABLE c RENAME s TO note
INSERT INTO c VALUES (1, '{"a": 1}', 'a''b')
!INSERT INTO c VALUES (2, '{"a": 1}', 'a''''b')
!INSERT INTO c VALUES (2, '{}')
!INSERT INTO c VALUES (10)
!INSERT INTO c (id, r) VALUES (2, 1e40)
INSERT INTO c SELECT 2 WHERE NOT EXISTS (SELECT FROM c WHERE id = 2)
ALTER TABLE c ALTER note TYPE varchar(2) USING note::varchar(2)
SELECT * FROM c ORDER BY id
CREATE FUNCTION quoted(n int, a text DEFAULT '''''') RETURNS text RETURN a || 'a''''b\''c' || (- -n)::text
SELECT quoted(1)
-- Values from a JSONB column are jsonb, and equal ones are equal keys.
CREATE TABLE t (id int PRIMARY KEY, j jsonb, a int[], s text, span interval)
INSERT INTO t VALUES (1, '{"n": 1}', '{3,1,2}', 'b', '1 day'), (2, '{"n": 1.0}', '{9,8}', 'a', '24 hours'), (3, NULL, NULL, 'b', NULL)
SELECT j->'n', j #> '{n}', j['n'], coalesce(j, '{}'), CASE WHEN id = 1 THEN j END, j->>'n', (j->'n')::text AS text FROM t ORDER BY id
SELECT j->'n', count(*) FROM t GROUP BY 1 ORDER BY 2
SELECT DISTINCT j || '{"m": 2}' AS more FROM t ORDER BY 1
SELECT DISTINCT ON (j->'n') j->'n', id FROM t ORDER BY j->'n', id
SELECT count(DISTINCT j->'n'), count(DISTINCT coalesce(j, '{}')) FROM t
SELECT count(*) OVER (PARTITION BY j->'n') FROM t ORDER BY id
SELECT id FROM t WHERE j->'n' IN (SELECT j->'n' FROM t WHERE id = 1) ORDER BY id
SELECT j->'n' FROM t WHERE id = 1 UNION SELECT j->'n' FROM t WHERE id = 2
SELECT j->'n' FROM t WHERE id = 1 INTERSECT SELECT j->'n' FROM t WHERE id = 2
UPDATE t SET j = coalesce(j, '{}') WHERE id = 1 RETURNING j->'n'
CREATE MATERIALIZED VIEW by_n AS SELECT j->'n' AS n, count(*) AS c FROM t GROUP BY 1
SELECT * FROM by_n ORDER BY c
-- Arrays and ordered sets.
SELECT coalesce(array_agg(id), '{}'), coalesce(array_agg(s), '{x,y}') FROM t WHERE id > 5
SELECT coalesce(a, '{7}'), CASE WHEN id = 1 THEN '{}' ELSE a END FROM t ORDER BY id
!SELECT coalesce(a, s) FROM t
SELECT unnest(a) FROM t ORDER BY s
SELECT id, unnest(a) AS e FROM t ORDER BY t.s DESC, e, id LIMIT 4
SELECT unnest(array_agg(id ORDER BY id)) FROM t GROUP BY s ORDER BY count(*)
SELECT mode() WITHIN GROUP (ORDER BY s), mode() WITHIN GROUP (ORDER BY id DESC) FROM t
SELECT mode() WITHIN GROUP (ORDER BY s), percentile_disc(ARRAY[0.5]) WITHIN GROUP (ORDER BY id) FROM t WHERE id > 5
CREATE MATERIALIZED VIEW usual AS SELECT mode() WITHIN GROUP (ORDER BY s) AS m, percentile_cont(ARRAY[0.25, 1]) WITHIN GROUP (ORDER BY id) AS p, coalesce(array_agg(id) FILTER (WHERE id > 5), '{}') AS ids FROM t
SELECT * FROM usual
SELECT count(*) OVER (PARTITION BY -(span / 2) ORDER BY id), rank() OVER (ORDER BY -round(id * 0.5)) FROM t ORDER BY id
-- Side effects happen once, and for the rows of the result.
CREATE SEQUENCE q
WITH n AS (SELECT nextval('q') AS i) SELECT x.i, y.i FROM n x, n y
WITH n AS (SELECT random() AS r), m AS (SELECT * FROM n) SELECT x.r = y.r FROM m x, m y
WITH n AS (SELECT nextval('q') AS i) INSERT INTO t (id, s) SELECT x.i + 10, y.i::text FROM n x, n y RETURNING id, s
SELECT nextval('q'), currval('q'), lastval() FROM generate_series(1, 3)
SELECT currval('q'), nextval('q')
SELECT count(*) FROM (SELECT setval('q', 500)) s
SELECT id, nextval('q') FROM t ORDER BY id DESC
SELECT nextval('q') + id FROM t ORDER BY s, id LIMIT 1
SELECT * FROM nextval('q')
WITH l AS (SELECT pg_advisory_lock(41)) SELECT id FROM t, l ORDER BY id
SELECT 1 FROM pg_advisory_lock(42)
SELECT id, pg_try_advisory_lock(id) FROM t ORDER BY id DESC LIMIT 2
SELECT k, pg_advisory_unlock(k) FROM (VALUES (42), (1), (2), (3), (12), (41)) v (k) ORDER BY k
-- Windows.
SELECT count(*) OVER (PARTITION BY DATE '2024-03-10' + span * id ORDER BY s) FROM t ORDER BY id
SELECT stddev_samp(least(g, 90) * 7) OVER w = 0, bit_or(g) OVER w FROM generate_series(1, 100) g WINDOW w AS (ORDER BY g ROWS BETWEEN CURRENT ROW AND UNBOUNDED FOLLOWING) ORDER BY g
-- Sorted rows stay in order beyond one batch.
CREATE TABLE numbered (id serial, g text)
INSERT INTO numbered (g) SELECT g FROM generate_series(1, 40000) g ORDER BY g DESC
SELECT count(*) FROM numbered WHERE id + g::int <> 40001
-- A subquery has a column with the name of an outer table.
CREATE TABLE customer (id int PRIMARY KEY, name text)
CREATE TABLE visits (id int PRIMARY KEY, customer int, began timestamp, ended timestamp, pause interval)
INSERT INTO customer VALUES (1, 'a'), (2, 'B'), (3, 'c')
INSERT INTO visits VALUES (1, 1, '2024-01-01', '2024-01-01 01:00', '1 day'), (2, 1, '2024-01-01', '2024-01-03 02:00', '3 hours'), (3, 2, '2024-01-01', NULL, NULL)
SELECT id FROM customer WHERE EXISTS (SELECT 1 FROM visits WHERE customer = customer.id) ORDER BY 1
SELECT id, (SELECT sum(v.id + customer.id) FROM visits v WHERE v.customer = customer.id) FROM public.customer ORDER BY 1
SELECT name, v.id FROM customer, LATERAL (SELECT id FROM visits WHERE customer = customer.id) v ORDER BY 2
DELETE FROM customer WHERE NOT EXISTS (SELECT 1 FROM visits v WHERE v.customer = customer.id) RETURNING id
SELECT id FROM customer WHERE EXISTS (SELECT 1 FROM (SELECT c AS customer, c.id AS own FROM customer c WHERE c.id = 2) o WHERE own = customer.id)
-- Totals of durations in a view, and intervals as keys.
CREATE MATERIALIZED VIEW stays AS SELECT customer, sum(ended - began) AS total, avg(ended - began) AS mean, avg(pause) AS pause, sum(DISTINCT ended - began) FILTER (WHERE id > 1) AS later FROM visits GROUP BY ROLLUP (customer)
CREATE MATERIALIZED VIEW means AS SELECT id, (SELECT avg(ended - began) FROM visits v WHERE v.customer = customer.id) AS mean FROM customer
SELECT * FROM stays ORDER BY 1
UPDATE visits SET customer = 2 WHERE id = 2
REFRESH MATERIALIZED VIEW stays
REFRESH MATERIALIZED VIEW means
SELECT * FROM stays ORDER BY 1
SELECT * FROM means ORDER BY 1
SELECT pause / 2 AS a, pause / 2 AS b, sum(id) FROM visits GROUP BY 1, 2 ORDER BY 3
-- A condition equates the key of a window with a function of it.
SELECT id, count(*) OVER (PARTITION BY id ORDER BY name) FROM customer WHERE abs(id) = id ORDER BY 1
SELECT v.id, count(*) OVER (PARTITION BY name ORDER BY v.id) FROM customer JOIN visits v ON lower(name) = name ORDER BY 1
-- A call that has no name of its own is the key of a join, and a join returns an empty batch.
CREATE TABLE tagged (id int PRIMARY KEY, f float8, s text, tags text[])
INSERT INTO tagged VALUES (1, 1.6, 'b', '{a}'), (2, 2, 'a', '{b}'), (3, 7.2, 'c', '{a}')
SELECT a.id, b.id FROM tagged a JOIN tagged b ON round(a.f) = b.f ORDER BY 1
SELECT id FROM tagged WHERE round(f) NOT IN (SELECT f FROM tagged)
SELECT id FROM tagged WHERE id = ALL (SELECT id FROM tagged) OR s > ALL (tags) ORDER BY 1
-- The items of a list depend on the row.
SELECT '24 hours'::interval NOT IN ('25 hours', nullif('3 hours'::interval, pause)) FROM visits ORDER BY id
SELECT 1.0 NOT IN (1e3, floor(CASE WHEN id = 1 THEN 1.5 END)) FROM visits ORDER BY id
