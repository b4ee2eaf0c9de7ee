-- Copies all tables of postgres.sql and follows their changes. Needs a server named `finance`.
CREATE SCHEMA finance;
CREATE SOURCE finance FROM SERVER finance SCHEMA finance INTO SCHEMA finance;
