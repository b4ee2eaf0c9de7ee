//! The names of the tables in `pg_catalog`, and the columns of those that are always empty.

/// The tables that can have rows, with PostgreSQL's OIDs. Its views have no fixed OID.
const FILLED: &[(&str, i32)] = &[
    ("pg_am", 2601),
    ("pg_attrdef", 2604),
    ("pg_attribute", 1249),
    ("pg_class", 1259),
    ("pg_constraint", 2606),
    ("pg_database", 1262),
    ("pg_depend", 2608),
    ("pg_description", 2609),
    ("pg_extension", 3079),
    ("pg_get_keywords", 0),
    ("pg_index", 2610),
    ("pg_indexes", 0),
    ("pg_language", 2612),
    ("pg_matviews", 0),
    ("pg_namespace", 2615),
    ("pg_opclass", 2616),
    ("pg_proc", 1255),
    ("pg_range", 3541),
    ("pg_rewrite", 2618),
    ("pg_roles", 0),
    ("pg_sequence", 2224),
    ("pg_sequences", 0),
    ("pg_settings", 0),
    ("pg_stat_user_indexes", 0),
    ("pg_statio_all_tables", 0),
    ("pg_tables", 0),
    ("pg_tablespace", 1213),
    ("pg_type", 1247),
    ("pg_user", 0),
    ("pg_views", 0),
];

/// The first of the OIDs that the other tables get.
const FIRST_FREE_OID: i32 = 12_000;

/// Tables for unsupported features, with the columns that clients use. The type codes are `o` for
/// an OID, `i` for INTEGER, `s` for SMALLINT, `b` for BOOLEAN and `t` for text. An upper-case code
/// is a list of that type.
pub const EMPTY: &[(&str, &str)] = &[
    ("pg_amop", "oid:o amopfamily:o"),
    ("pg_amproc", "oid:o amprocfamily:o"),
    ("pg_auth_members", "roleid:o member:o grantor:o admin_option:b"),
    ("pg_authid", "oid:o rolname:t"),
    ("pg_cast", "oid:o castsource:o casttarget:o castfunc:o castcontext:t castmethod:t"),
    ("pg_collation", "oid:o collname:t collnamespace:o collprovider:t collisdeterministic:b"),
    ("pg_conversion", "oid:o conname:t"),
    ("pg_db_role_setting", "setdatabase:o setrole:o setconfig:T"),
    ("pg_default_acl", "oid:o defaclrole:o"),
    ("pg_enum", "oid:o enumtypid:o enumsortorder:i enumlabel:t"),
    ("pg_event_trigger", "oid:o evtname:t evtevent:t evtowner:o evtenabled:t"),
    ("pg_foreign_data_wrapper", "oid:o fdwname:t fdwowner:o"),
    ("pg_foreign_server", "oid:o srvname:t srvowner:o srvfdw:o"),
    ("pg_foreign_table", "ftrelid:o ftserver:o ftoptions:T"),
    ("pg_inherits", "inhrelid:o inhparent:o inhseqno:i inhdetachpending:b"),
    ("pg_init_privs", "objoid:o classoid:o objsubid:i privtype:t initprivs:T"),
    ("pg_largeobject_metadata", "oid:o lomowner:o"),
    ("pg_locks", "locktype:t database:o relation:o pid:i mode:t granted:b"),
    ("pg_operator", "oid:o oprname:t"),
    ("pg_opfamily", "oid:o opfname:t"),
    ("pg_partitioned_table", "partrelid:o partstrat:t partnatts:s partattrs:S"),
    ("pg_policies", "schemaname:t tablename:t policyname:t cmd:t qual:t"),
    ("pg_policy", "oid:o polname:t polrelid:o polcmd:t polpermissive:b polroles:O polqual:t"),
    ("pg_publication", "oid:o pubname:t puballtables:b"),
    ("pg_publication_namespace", "oid:o pnpubid:o pnnspid:o"),
    ("pg_publication_rel", "oid:o prpubid:o prrelid:o"),
    ("pg_seclabel", "objoid:o label:t"),
    ("pg_seclabels", "objoid:o label:t"),
    ("pg_shdescription", "objoid:o classoid:o description:t"),
    ("pg_shseclabel", "objoid:o label:t"),
    ("pg_stat_activity", "datid:o datname:t pid:i usename:t application_name:t state:t query:t"),
    ("pg_statistic_ext", "oid:o stxrelid:o stxname:t stxnamespace:o stxkeys:S stxkind:T"),
    ("pg_subscription", "oid:o subdbid:o subname:t"),
    ("pg_transform", "oid:o trftype:o"),
    ("pg_trigger", "oid:o tgrelid:o tgname:t tgfoid:o tgtype:s tgenabled:t tgisinternal:b"),
    ("pg_ts_config", "oid:o cfgname:t"),
    ("pg_ts_dict", "oid:o dictname:t"),
    ("pg_ts_parser", "oid:o prsname:t"),
    ("pg_ts_template", "oid:o tmplname:t"),
];

/// Returns true if `pg_catalog` has a table of this name.
pub fn is_table(name: &str) -> bool {
    all().any(|(known, _)| known == name)
}

/// Returns true if the table is always empty.
pub(crate) fn is_empty(name: &str) -> bool {
    name == "pg_range" || EMPTY.iter().any(|(empty, _)| *empty == name)
}

/// Returns each table with its OID.
pub fn all() -> impl Iterator<Item = (&'static str, i32)> {
    let tables = FILLED.iter().copied().chain(EMPTY.iter().map(|(name, _)| (*name, 0)));
    tables
        .zip(FIRST_FREE_OID..)
        .map(|((name, oid), free)| (name, if oid == 0 { free } else { oid }))
}

/// Returns the OID of a table, or 0 if there is no such table.
pub fn oid(name: &str) -> i32 {
    all().find(|(known, _)| *known == name).map_or(0, |(_, oid)| oid)
}
