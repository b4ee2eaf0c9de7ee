-- The messages that feed.sql sends about each change, in their order.
CREATE TABLE bus.steps (step INT PRIMARY KEY, topic TEXT NOT NULL);
INSERT INTO bus.steps VALUES
  (0, 'ci.git.merged'), (1, 'ci.build.started'), (2, 'ci.build.done'), (3, 'prod_eu.deploy.done');
