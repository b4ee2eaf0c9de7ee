//! The objects that one statement sees in the catalog, with their OIDs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use alluvium_core::comment::{Commented, Comments, Part};
use alluvium_core::index::{IndexColumn, IndexDefinition};
use alluvium_core::meta::access::AUDIT;
use alluvium_core::meta::{SchemaCatalog, split_table_name, table_name};
use alluvium_core::routing;
use alluvium_core::sequence::Sequence;
use alluvium_core::stream::{Stream, StreamDefinition};
use alluvium_core::view::ViewEntry;
use alluvium_formats::postgres::types;
use alluvium_formats::sql::ddl;
use alluvium_sql::names::CATALOG;
use alluvium_sql::parser::function::Function;
use alluvium_sql::settings::{self, SettingValues};
use arrow::datatypes::Schema;

use super::relations::{
    Column, Constraint, Index, Kind, NAMESPACES, PUBLIC_OID, Relation, columns_of, oid,
};

/// The first OID of the parts of relations, such as indexes, which have no id of their own.
const FIRST_PART_OID: i32 = 1 << 30;

/// A row of `pg_namespace`.
#[derive(Debug)]
pub(super) struct Namespace {
    pub oid: i32,
    pub name: String,
    pub comment: Option<String>,
}

/// The visible objects, and the session that looks at them.
#[derive(Debug, Default)]
pub(crate) struct Objects {
    pub(super) relations: Vec<Relation>,
    pub(super) namespaces: Vec<Namespace>,
    pub(super) functions: BTreeMap<i32, Function>,
    /// The schemas in which names are looked up, in order.
    pub(super) path: Vec<String>,
    pub(super) user: String,
    pub(super) settings: SettingValues,
    comments: Arc<Comments>,
    by_oid: BTreeMap<i32, usize>,
    by_name: BTreeMap<String, usize>,
    part_oids: BTreeSet<i32>,
}

impl Objects {
    pub fn new(
        schemas: &SchemaCatalog,
        comments: Arc<Comments>,
        path: Vec<String>,
        user: String,
        settings: SettingValues,
    ) -> Objects {
        let comment = |id| comments.get(&(Commented::Id(id), Part::Whole)).cloned();
        let built_in = NAMESPACES.into_iter().map(|(oid, name)| Namespace {
            oid,
            name: name.into(),
            comment: (oid == PUBLIC_OID)
                .then(|| comment(0).unwrap_or_else(|| "standard public schema".into())),
        });
        let created = schemas.iter().map(|(name, id)| Namespace {
            oid: oid(*id, 0),
            name: name.clone(),
            comment: comment(*id),
        });
        let namespaces = built_in.chain(created).collect();
        Objects { namespaces, path, user, settings, comments, ..Objects::default() }
    }

    pub fn add_stream(&mut self, stream: &Stream) {
        let definition = &stream.definition;
        let schema = &definition.schema;
        let mut table = self.relation(oid(stream.id.0, 0), &definition.name, Kind::Table);
        table.options = stream_options(definition);
        table.needs.extend(schema.input().dead_letters.clone());
        table.is_extension_member = is_written_by_nodes(definition);
        for column in schema.own_columns() {
            let computed =
                column.options.computed.clone().filter(|_| column.options.identity.is_none());
            table.columns.push(Column {
                name: column.name.clone(),
                pg_type: types::declared(column),
                nullable: column.nullable,
                default_oid: computed
                    .as_ref()
                    .map_or(0, |_| self.part_oid(table.oid, "default", &column.name)),
                computed,
                identity: column.options.identity,
                comment: None,
            });
        }

        let mut indexes = Vec::new();
        if schema.is_table() {
            let key = self.constraint(table.oid, definition.key_name(), key_columns(definition));
            let ascending = |name: &String| IndexColumn {
                name: name.clone(),
                descending: false,
                nulls_first: false,
            };
            let definition = IndexDefinition {
                name: key.name.clone(),
                columns: key.columns.iter().map(ascending).collect(),
            };
            indexes.push(Index { table: table.oid, definition, is_primary: true, unique: None });
            table.constraints.push(key);
        }
        for definition in schema.indexes().iter().cloned() {
            let unique = schema.uniques().find(|unique| unique.name == definition.name);
            let unique = unique.and_then(|constraint| constraint.unique().cloned());
            indexes.push(Index { table: table.oid, definition, is_primary: false, unique });
        }
        for declared in schema.constraints() {
            if declared.unique().is_none_or(|unique| !unique.is_index) {
                table.constraints.push(Constraint {
                    kind: Some(declared.kind.clone()),
                    is_validated: declared.is_validated,
                    ..self.constraint(table.oid, declared.name.clone(), declared.columns.clone())
                });
            }
        }
        self.add_with_parts(table, &Commented::Id(stream.id.0), indexes);
    }

    /// Adds a view. `query` is its text for the session's search path.
    pub fn add_view(&mut self, entry: &ViewEntry, schema: &Schema, query: String) {
        let definition = &entry.current.definition;
        let kind = if definition.materialized { Kind::MaterializedView } else { Kind::View };
        let view = Relation {
            columns: columns_of(schema),
            query: Some(query),
            needs: definition.reads.clone(),
            options: option_texts(ddl::view_options(definition)),
            ..self.relation(oid(entry.current.id.0, 1), &definition.name, kind)
        };
        let indexes =
            entry.next.as_ref().unwrap_or(&entry.current).definition.options.indexes.iter();
        let indexes = indexes.map(|index| Index {
            table: view.oid,
            definition: index.clone(),
            is_primary: false,
            unique: None,
        });
        let indexes = indexes.collect();
        self.add_with_parts(view, &Commented::View(definition.name.clone()), indexes);
    }

    pub fn add_sequence(&mut self, sequence: &Sequence) {
        let mut relation = self.relation(oid(sequence.id, 0), &sequence.name, Kind::Sequence);
        relation.sequence = Some(sequence.clone());
        self.add_with_parts(relation, &Commented::Id(sequence.id), Vec::new());
    }

    /// Adds one of the functions that the object with this id has.
    pub fn add_function(&mut self, id: u64, function: Function) {
        let oid = self.part_oid(oid(id, 0), "function", &function.parameters.len().to_string());
        self.functions.insert(oid, function);
    }

    /// Adds a system table or a foreign table.
    pub fn add_extension_member(&mut self, oid: i32, name: &str, kind: Kind, schema: &Schema) {
        let columns = columns_of(schema);
        self.add(Relation { columns, is_extension_member: true, ..self.relation(oid, name, kind) });
    }

    pub fn with_oid(&self, oid: i32) -> Option<&Relation> {
        Some(&self.relations[*self.by_oid.get(&oid)?])
    }

    /// Looks up a catalog name.
    pub fn named(&self, name: &str) -> Option<&Relation> {
        Some(&self.relations[*self.by_name.get(name)?])
    }

    /// Looks up a name as SQL writes it, or the digits of an OID.
    pub fn find(&self, written: &str) -> Option<&Relation> {
        if let Ok(oid) = written.parse() {
            return self.with_oid(oid);
        }
        let parts = settings::names(&written.replace('.', ","))?;
        match Vec::from_iter(parts.iter().map(String::as_str))[..] {
            [name] => self.on_path(name),
            [schema, name] | [CATALOG, schema, name] => self.named(&table_name(schema, name)),
            _ => None,
        }
    }

    /// Returns true if a relation can be named without its schema.
    pub fn is_visible(&self, relation: &Relation) -> bool {
        self.on_path(&relation.name).is_some_and(|found| found.schema == relation.schema)
    }

    /// Returns the shortest name of a relation in SQL.
    pub fn shown(&self, relation: &Relation) -> String {
        if self.is_visible(relation) { ddl::name(&relation.name) } else { relation.qualified() }
    }

    /// Returns the OID of the schema in a catalog name.
    pub(super) fn namespace_of(&self, name: &str) -> i32 {
        let found = self.namespaces.iter().find(|schema| schema.name == split_table_name(name).0);
        found.map_or(PUBLIC_OID, |schema| schema.oid)
    }

    fn on_path(&self, name: &str) -> Option<&Relation> {
        self.path.iter().find_map(|schema| self.named(&table_name(schema, name)))
    }

    fn relation(&self, oid: i32, name: &str, kind: Kind) -> Relation {
        let namespace = self.namespace_of(name);
        let (schema, name) = split_table_name(name);
        Relation {
            oid,
            namespace,
            schema: schema.into(),
            name: name.into(),
            kind,
            ..Relation::default()
        }
    }

    fn constraint(&mut self, table: i32, name: String, columns: Vec<String>) -> Constraint {
        let oid = self.part_oid(table, "constraint", &name);
        Constraint { oid, name, columns, kind: None, is_validated: true, comment: None }
    }

    fn add_with_parts(&mut self, mut relation: Relation, object: &Commented, indexes: Vec<Index>) {
        let comments = Arc::clone(&self.comments);
        let comment = |part: Part| comments.get(&(object.clone(), part)).cloned();
        for index in indexes {
            let name = &index.definition.name;
            let oid = self.part_oid(relation.oid, "index", name);
            let mut own = self.relation(oid, &table_name(&relation.schema, name), Kind::Index);
            let columns =
                index.definition.columns.iter().filter_map(|key| relation.column(&key.name));
            own.columns.extend(columns.map(|(_, column)| Column {
                computed: None,
                identity: None,
                ..column.clone()
            }));
            own.comment = comment(Part::Index(name.clone()));
            own.index = Some(index);
            self.add(own);
            relation.has_indexes = true;
        }
        relation.comment = comment(Part::Whole);
        for column in &mut relation.columns {
            column.comment = comment(Part::Column(column.name.clone()));
        }
        for constraint in &mut relation.constraints {
            constraint.comment = comment(Part::Constraint(constraint.name.clone()));
        }
        self.add(relation);
    }

    fn add(&mut self, relation: Relation) {
        // An index may have the name of a table, which then comes first.
        let name = table_name(&relation.schema, &relation.name);
        if relation.kind != Kind::Index || !self.by_name.contains_key(&name) {
            self.by_name.insert(name, self.relations.len());
        }
        self.by_oid.insert(relation.oid, self.relations.len());
        self.relations.push(relation);
    }

    /// Derives an OID from a name, so that it stays while other parts come and go.
    fn part_oid(&mut self, owner: i32, kind: &str, name: &str) -> i32 {
        let hash = routing::hash(format!("{owner} {kind} {name}").as_bytes());
        let mut oid = FIRST_PART_OID + i32::try_from(hash >> 35).expect("29 bits remain");
        while !self.part_oids.insert(oid) {
            oid += 1;
        }
        oid
    }
}

/// Returns true for the audit log, and for the tables of consumers and Kafka clients.
fn is_written_by_nodes(definition: &StreamDefinition) -> bool {
    const TABLES: [&str; 4] = [
        "sys_consumer_groups",
        "sys_consumer_offsets",
        "sys_kafka_transactions",
        "sys_mirrored_offsets",
    ];
    let name = definition.name.as_str();
    // Without authentication, an application can have a table with the name of the audit log.
    let is_audit = name == AUDIT && definition.schema.position("door").is_some();
    is_audit || TABLES.contains(&name)
}

fn key_columns(definition: &StreamDefinition) -> Vec<String> {
    let columns = definition.schema.columns();
    definition.partition_by.iter().map(|key| columns[*key].name.clone()).collect()
}

/// Returns the options with which a dump creates a stream or table. They include the key, because
/// `pg_dump` adds constraints only after the rows and the views.
fn stream_options(definition: &StreamDefinition) -> Vec<String> {
    let mut options = option_texts(ddl::stream_options(definition));
    options.retain(|option| option != "partitions=1" && option != "replicas=3");
    if !definition.partition_by.is_empty() {
        let option = if definition.schema.is_table() { "primary_key" } else { "partition_by" };
        options.push(format!("{option}={}", column_list(&key_columns(definition))));
    }
    options
}

fn option_texts(options: Vec<(&str, Option<String>)>) -> Vec<String> {
    let texts = options.into_iter().filter_map(|(name, value)| {
        let value = value?;
        let text = value.strip_prefix('\'').and_then(|rest| rest.strip_suffix('\''));
        Some(format!("{name}={}", text.unwrap_or(&value).replace("''", "'")))
    });
    texts.collect()
}

pub(super) fn column_list(names: &[String]) -> String {
    Vec::from_iter(names.iter().map(|name| ddl::name(name))).join(", ")
}
