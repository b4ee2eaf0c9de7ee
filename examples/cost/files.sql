-- Loads new files of tags and bills. Needs a server named `lake` for their bucket or directory.
CREATE FOREIGN TABLE cost.inventory (resource_id TEXT, tags JSON)
  SERVER lake OPTIONS (path 'tags', format 'json');
CREATE SOURCE cost_tags FROM cost.inventory INTO cost.resources WITH (interval = '1s');

-- One cloud delivers Parquet, and the other CSV.
CREATE FOREIGN TABLE cost.aws_export (
  providername TEXT, resourceid TEXT, chargeperiodstart TIMESTAMPTZ, billedcost NUMERIC(26, 14)
) SERVER lake OPTIONS (path 'bills/aws', format 'parquet');
CREATE FOREIGN TABLE cost.azure_export (
  providername TEXT, resourceid TEXT, chargeperiodstart TIMESTAMPTZ, billedcost NUMERIC(26, 14)
) SERVER lake OPTIONS (path 'bills/azure', format 'csv');
CREATE SOURCE cost_aws FROM cost.aws_export INTO cost.bills WITH (interval = '1s');
CREATE SOURCE cost_azure FROM cost.azure_export INTO cost.bills WITH (interval = '1s');
