-- Each line is one message. A line that begins with ! must fail.
CREATE TABLE t (id INT PRIMARY KEY, mail TEXT UNIQUE, a INT CHECK (a >= 0), b INT, UNIQUE (a, b), CHECK (t.a < b))
INSERT INTO t VALUES (1, 'x', 1, 2), (2, NULL, 1, NULL), (3, NULL, 1, NULL)
INSERT INTO t VALUES (4, 'y', 2, 3)
!INSERT INTO t VALUES (5, 'y', 3, 4)
!INSERT INTO t VALUES (5, 'z', 1, 2)
!INSERT INTO t VALUES (4, 'z', 3, 4)
!INSERT INTO t VALUES (5, 'z', -1, 2)
!INSERT INTO t VALUES (5, 'z', 3, 2)
!INSERT INTO t (id, mail) VALUES (5, 'z'), (6, 'z')
UPDATE t SET mail = 'y' WHERE id = 4
!UPDATE t SET mail = 'x' WHERE id = 4
!UPDATE t SET mail = 'w'
!UPDATE t SET a = a - 2
UPDATE t SET id = 7 WHERE id = 4
-- A transaction meets its own values, and reuses those that it has freed.
BEGIN; DELETE FROM t WHERE id = 1; INSERT INTO t (id, mail) VALUES (8, 'x'); SAVEPOINT p
UPDATE t SET mail = 'v' WHERE id = 8; INSERT INTO t (id, mail) VALUES (9, 'x')
!INSERT INTO t (id, mail) VALUES (10, 'v')
ROLLBACK TO p; INSERT INTO t (id, mail) VALUES (10, 'v'); SAVEPOINT p
!INSERT INTO t (id, mail) VALUES (9, 'x')
ROLLBACK TO p; COMMIT
-- ON CONFLICT
INSERT INTO t (id, mail) VALUES (20, 'x'), (7, 'n'), (21, 'n'), (22, 'n'), (22, 'o') ON CONFLICT DO NOTHING RETURNING id
INSERT INTO t (id, mail) VALUES (20, 'x'), (23, NULL) ON CONFLICT (mail) DO NOTHING RETURNING id
!INSERT INTO t (id, mail) VALUES (7, 'p') ON CONFLICT (mail) DO NOTHING
!INSERT INTO t (id, mail) VALUES (30, 'x') ON CONFLICT (id) DO NOTHING
INSERT INTO t VALUES (30, 'x', 5, 6), (31, 'q', 6, 7), (32, 'y', 7, 8) ON CONFLICT (mail) DO UPDATE SET mail = excluded.mail, a = excluded.a, b = excluded.b RETURNING *
INSERT INTO t VALUES (33, 'r', 5, 6) ON CONFLICT ON CONSTRAINT t_a_b_key DO UPDATE SET mail = t.mail || excluded.mail RETURNING *
!INSERT INTO t VALUES (33, 'q', 5, 6) ON CONFLICT (b, a) DO UPDATE SET mail = excluded.mail
!INSERT INTO t (id, mail) VALUES (40, 'q'), (41, 'q') ON CONFLICT (mail) DO UPDATE SET a = 0
!INSERT INTO t (id) VALUES (40) ON CONFLICT (b) DO NOTHING
!MERGE INTO t USING (VALUES (31), (60)) v(k) ON id = k WHEN MATCHED THEN UPDATE SET mail = 'm' WHEN NOT MATCHED THEN INSERT (id, mail) VALUES (k, 'm')
SELECT * FROM t ORDER BY id
-- Constraints on stored rows
!ALTER TABLE t ADD UNIQUE (a)
!ALTER TABLE t ADD CONSTRAINT big CHECK (a > 1)
ALTER TABLE t ADD CONSTRAINT big CHECK (a > 1) NOT VALID
!ALTER TABLE t ADD CONSTRAINT big CHECK (a > 0)
!INSERT INTO t (id, a) VALUES (50, 1)
!ALTER TABLE t VALIDATE CONSTRAINT big
DELETE FROM t WHERE a = 1
ALTER TABLE t VALIDATE CONSTRAINT big
ALTER TABLE t RENAME a TO "A"; ALTER TABLE t RENAME CONSTRAINT big TO "Big"; ALTER INDEX t_mail_key RENAME TO one
!INSERT INTO t (id, "A") VALUES (50, 1)
!INSERT INTO t (id, mail) VALUES (50, 'q')
!DROP INDEX one
!ALTER TABLE t DROP CONSTRAINT nope
ALTER TABLE t DROP CONSTRAINT one, DROP CONSTRAINT IF EXISTS nope, DROP COLUMN "A" CASCADE
INSERT INTO t VALUES (50, 'q', 6)
!ALTER TABLE t ADD CHECK (b)
!ALTER TABLE t ADD CHECK (nope > 0)
!ALTER TABLE t ADD UNIQUE (nope)
-- Unique indexes
CREATE TABLE p (id INT PRIMARY KEY, name TEXT, is_gone BOOL, x FLOAT8, u UUID UNIQUE, UNIQUE NULLS NOT DISTINCT (x))
CREATE UNIQUE INDEX live ON p USING btree (name DESC) WHERE NOT is_gone
INSERT INTO p VALUES (1, 'a', true, 0.5, NULL), (2, 'a', false, NULL, 'a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11')
!UPDATE p SET is_gone = false WHERE id = 1
!INSERT INTO p (id) VALUES (3)
!INSERT INTO p (id, x, u) VALUES (3, 3, 'A0EEBC999C0B4EF8BB6D6BB9BD380A11')
INSERT INTO p VALUES (3, 'a', false, 3, NULL) ON CONFLICT (name) WHERE NOT is_gone DO UPDATE SET x = 9 RETURNING id
DROP INDEX live
UPDATE p SET is_gone = false
CREATE TABLE keyless (n INT CHECK (n <> 0))
!INSERT INTO keyless VALUES (1), (0)
INSERT INTO keyless VALUES (1), (NULL)
!ALTER TABLE keyless ADD CHECK (n > 1)
ALTER TABLE keyless ADD CHECK (n < 5)
!INSERT INTO keyless VALUES (5)
INSERT INTO keyless VALUES (4)
