//! The names of the tables in `pg_catalog`, and the columns of those that are always empty.

/// PostgreSQL's OID of `pg_class`.
pub const PG_CLASS: i32 = 1_259;

/// PostgreSQL's OID of `pg_rewrite`.
pub const PG_REWRITE: i32 = 2_618;

const FILLED: [&str; 18] = [
    "pg_am",
    "pg_attrdef",
    "pg_attribute",
    "pg_class",
    "pg_database",
    "pg_depend",
    "pg_matviews",
    "pg_namespace",
    "pg_range",
    "pg_rewrite",
    "pg_roles",
    "pg_settings",
    "pg_tables",
    "pg_tablespace",
    "pg_type",
    "pg_user",
    "pg_view_queries",
    "pg_views",
];

/// Tables for unsupported features, with the columns that clients use. The type codes are `o` for
/// an OID, `i` for INTEGER, `s` for SMALLINT, `b` for BOOLEAN and `t` for text. An upper-case code
/// is a list of that type.
pub const EMPTY: [(&str, &str); 29] = [
    ("pg_authid", "oid:o rolname:t"),
    ("pg_auth_members", "roleid:o member:o grantor:o admin_option:b"),
    ("pg_cast", "oid:o castsource:o casttarget:o castfunc:o castcontext:t castmethod:t"),
    ("pg_collation", "oid:o collname:t collnamespace:o collprovider:t collisdeterministic:b"),
    (
        "pg_constraint",
        "oid:o conname:t connamespace:o contype:t condeferrable:b condeferred:b convalidated:b \
         conrelid:o contypid:o conindid:o conparentid:o confrelid:o confupdtype:t confdeltype:t \
         confmatchtype:t conislocal:b coninhcount:i connoinherit:b conkey:S confkey:S conbin:t",
    ),
    ("pg_description", "objoid:o classoid:o objsubid:i description:t"),
    ("pg_enum", "oid:o enumtypid:o enumsortorder:i enumlabel:t"),
    ("pg_event_trigger", "oid:o evtname:t evtevent:t evtowner:o evtenabled:t"),
    ("pg_extension", "oid:o extname:t extowner:o extnamespace:o extrelocatable:b extversion:t"),
    ("pg_foreign_data_wrapper", "oid:o fdwname:t fdwowner:o"),
    ("pg_foreign_server", "oid:o srvname:t srvowner:o srvfdw:o"),
    ("pg_foreign_table", "ftrelid:o ftserver:o ftoptions:T"),
    ("pg_get_keywords", "word:t catcode:t catdesc:t"),
    (
        "pg_index",
        "indexrelid:o indrelid:o indnatts:s indnkeyatts:s indisunique:b indnullsnotdistinct:b \
         indisprimary:b indisexclusion:b indimmediate:b indisclustered:b indisvalid:b indisready:b \
         indislive:b indisreplident:b indkey:S indcollation:O indclass:O indoption:S indexprs:t \
         indpred:t",
    ),
    ("pg_inherits", "inhrelid:o inhparent:o inhseqno:i inhdetachpending:b"),
    ("pg_language", "oid:o lanname:t lanowner:o lanispl:b lanpltrusted:b"),
    ("pg_locks", "locktype:t database:o relation:o pid:i mode:t granted:b"),
    ("pg_opclass", "oid:o opcname:t opcmethod:o opcdefault:b opcintype:o"),
    ("pg_partitioned_table", "partrelid:o partstrat:t partnatts:s partattrs:S"),
    ("pg_policy", "oid:o polname:t polrelid:o polcmd:t polpermissive:b polroles:O polqual:t"),
    (
        "pg_proc",
        "oid:o proname:t pronamespace:o proowner:o prolang:o prokind:t proisagg:b proretset:b \
         pronargs:s prorettype:o proargtypes:O proargnames:T prosrc:t",
    ),
    ("pg_publication", "oid:o pubname:t puballtables:b"),
    ("pg_publication_namespace", "oid:o pnpubid:o pnnspid:o"),
    ("pg_publication_rel", "oid:o prpubid:o prrelid:o"),
    ("pg_sequence", "seqrelid:o seqtypid:o seqstart:i seqincrement:i seqmax:i seqmin:i seqcache:i"),
    ("pg_shdescription", "objoid:o classoid:o description:t"),
    ("pg_stat_activity", "datid:o datname:t pid:i usename:t application_name:t state:t query:t"),
    ("pg_statistic_ext", "oid:o stxrelid:o stxname:t stxnamespace:o stxkeys:S stxkind:T"),
    ("pg_trigger", "oid:o tgrelid:o tgname:t tgfoid:o tgtype:s tgenabled:t tgisinternal:b"),
];

/// Returns true if `pg_catalog` has a table of this name.
pub fn is_table(name: &str) -> bool {
    FILLED.contains(&name) || is_empty(name)
}

/// Returns true if the table is always empty.
pub(crate) fn is_empty(name: &str) -> bool {
    name == "pg_range" || EMPTY.iter().any(|(empty, _)| *empty == name)
}
