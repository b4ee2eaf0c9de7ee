-- The eight tables of TPC-H (questions.sql says more), with keys as 64 bits, as its generator writes them.
-- Orders and their items are divided alike, so that each of three nodes owns a part of both.
CREATE STREAM region (
  r_regionkey BIGINT NOT NULL,
  r_name TEXT NOT NULL,
  r_comment TEXT NOT NULL
);

CREATE STREAM nation (
  n_nationkey BIGINT NOT NULL,
  n_name TEXT NOT NULL,
  n_regionkey BIGINT NOT NULL,
  n_comment TEXT NOT NULL
);

CREATE STREAM supplier (
  s_suppkey BIGINT NOT NULL,
  s_name TEXT NOT NULL,
  s_address TEXT NOT NULL,
  s_nationkey BIGINT NOT NULL,
  s_phone TEXT NOT NULL,
  s_acctbal NUMERIC(15, 2) NOT NULL,
  s_comment TEXT NOT NULL
);

CREATE STREAM customer (
  c_custkey BIGINT NOT NULL,
  c_name TEXT NOT NULL,
  c_address TEXT NOT NULL,
  c_nationkey BIGINT NOT NULL,
  c_phone TEXT NOT NULL,
  c_acctbal NUMERIC(15, 2) NOT NULL,
  c_mktsegment TEXT NOT NULL,
  c_comment TEXT NOT NULL
);

CREATE STREAM part (
  p_partkey BIGINT NOT NULL,
  p_name TEXT NOT NULL,
  p_mfgr TEXT NOT NULL,
  p_brand TEXT NOT NULL,
  p_type TEXT NOT NULL,
  p_size INTEGER NOT NULL,
  p_container TEXT NOT NULL,
  p_retailprice NUMERIC(15, 2) NOT NULL,
  p_comment TEXT NOT NULL
);

CREATE STREAM partsupp (
  ps_partkey BIGINT NOT NULL,
  ps_suppkey BIGINT NOT NULL,
  ps_availqty INTEGER NOT NULL,
  ps_supplycost NUMERIC(15, 2) NOT NULL,
  ps_comment TEXT NOT NULL
);

CREATE STREAM orders (
  o_orderkey BIGINT NOT NULL,
  o_custkey BIGINT NOT NULL,
  o_orderstatus TEXT NOT NULL,
  o_totalprice NUMERIC(15, 2) NOT NULL,
  o_orderdate DATE NOT NULL,
  o_orderpriority TEXT NOT NULL,
  o_clerk TEXT NOT NULL,
  o_shippriority INTEGER NOT NULL,
  o_comment TEXT NOT NULL
) PARTITION BY (o_orderkey) WITH (partitions = 3);

CREATE STREAM lineitem (
  l_orderkey BIGINT NOT NULL,
  l_partkey BIGINT NOT NULL,
  l_suppkey BIGINT NOT NULL,
  l_linenumber INTEGER NOT NULL,
  l_quantity NUMERIC(15, 2) NOT NULL,
  l_extendedprice NUMERIC(15, 2) NOT NULL,
  l_discount NUMERIC(15, 2) NOT NULL,
  l_tax NUMERIC(15, 2) NOT NULL,
  l_returnflag TEXT NOT NULL,
  l_linestatus TEXT NOT NULL,
  l_shipdate DATE NOT NULL,
  l_commitdate DATE NOT NULL,
  l_receiptdate DATE NOT NULL,
  l_shipinstruct TEXT NOT NULL,
  l_shipmode TEXT NOT NULL,
  l_comment TEXT NOT NULL
) PARTITION BY (l_orderkey) WITH (partitions = 3);
