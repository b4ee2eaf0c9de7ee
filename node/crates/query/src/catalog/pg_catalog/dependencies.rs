//! The tables that refer to objects of any kind: `pg_depend`, `pg_description`, and those of the
//! rules and the extension that dependencies lead to.
//!
//! In PostgreSQL, a view has one rule, and it is the rule that depends on other relations. Here a
//! rule has the OID of its view. `pg_dump` leaves out the members of a built-in extension, so the
//! system tables belong to one.

use alluvium_core::schema::Computed;
use alluvium_core::sequence;
use alluvium_sql::pg_tables;

use super::objects::Objects;
use super::relations::{Kind, Relation, SYSTEM_OID};
use super::values::{Built, Table};
use super::{attributes, constraints, sequences};

const EXTENSION: Address = Address::of("pg_extension", 13_101);

/// An object or a column, by the table that lists the object.
#[derive(Clone, Copy)]
pub(super) struct Address {
    pub catalog: &'static str,
    pub oid: i32,
    /// The number of the column, or 0.
    pub column: i16,
}

impl Address {
    const fn of(catalog: &'static str, oid: i32) -> Address {
        Address { catalog, oid, column: 0 }
    }

    fn relation(relation: &Relation) -> Address {
        Address::of("pg_class", relation.oid)
    }
}

pub(super) fn rewrite(objects: &Objects) -> Built {
    Table::of(objects.relations.iter().filter(|relation| has_rule(relation)))
        .int("oid", |view| view.oid)
        .constants("rulename:t=_RETURN")
        .int("ev_class", |view| view.oid)
        .constants("ev_type:t=1 ev_enabled:t=O is_instead:b=t")
        .finish()
}

pub(super) fn extension() -> Built {
    Table::of([EXTENSION])
        .int("oid", |extension| extension.oid)
        .constants(
            "extname:t=alluvium extowner:o=10 extnamespace:o=11 extrelocatable:b=f \
             extversion:t=1.0 extconfig:O extcondition:T",
        )
        .finish()
}

pub(super) fn depend(objects: &Objects) -> Built {
    let named = |name: &str| objects.named(name).map(Address::relation);
    let mut rows = vec![(Address::of("pg_namespace", SYSTEM_OID), EXTENSION, "e")];
    for relation in &objects.relations {
        let own = Address::relation(relation);
        rows.extend(relation.is_extension_member.then_some((own, EXTENSION, "e")));
        rows.extend(
            relation.index.iter().map(|index| (own, Address { oid: index.table, ..own }, "a")),
        );
        let rule = has_rule(relation).then_some(Address { catalog: "pg_rewrite", ..own });
        rows.extend(rule.map(|rule| (rule, own, "i")));
        rows.extend(
            relation.needs.iter().filter_map(|name| Some((rule.unwrap_or(own), named(name)?, "n"))),
        );
    }
    for row in sequences::all(objects) {
        if let Some((table, name)) = row.owner()
            && let Some((column, owner)) =
                objects.with_oid(table).and_then(|table| table.column(name))
        {
            let own = Address::relation(row.relation);
            rows.push((
                own,
                Address { oid: table, column, ..own },
                owner.identity.map_or("a", |_| "i"),
            ));
        }
    }
    for row in attributes::all(objects) {
        if let Some(Computed::Default(text)) = &row.column.computed {
            let own = Address::of("pg_attrdef", row.column.default_oid);
            rows.push((
                own,
                Address { column: row.number, ..Address::relation(row.relation) },
                "a",
            ));
            rows.extend(sequence::called(text).filter_map(|name| Some((own, named(&name)?, "n"))));
        }
    }
    Table::of(rows)
        .int("classid", |(own, ..)| pg_tables::oid(own.catalog))
        .int("objid", |(own, ..)| own.oid)
        .constants("objsubid:i=0")
        .int("refclassid", |(_, needed, _)| pg_tables::oid(needed.catalog))
        .int("refobjid", |(_, needed, _)| needed.oid)
        .int("refobjsubid", |(_, needed, _)| i32::from(needed.column))
        .text("deptype", |(.., kind)| kind)
        .finish()
}

pub(super) fn description(objects: &Objects) -> Built {
    let columns = attributes::all(objects).filter_map(|row| {
        let address = Address { column: row.number, ..Address::relation(row.relation) };
        Some((address, row.column.comment.as_ref()?))
    });
    Table::of(comments(objects).chain(columns))
        .int("objoid", |(address, _)| address.oid)
        .int("classoid", |(address, _)| pg_tables::oid(address.catalog))
        .int("objsubid", |(address, _)| i32::from(address.column))
        .text("description", |(_, comment)| comment)
        .finish()
}

/// Returns the comments on whole objects.
pub(super) fn comments(objects: &Objects) -> impl Iterator<Item = (Address, &String)> {
    let relations =
        objects.relations.iter().map(|relation| (Address::relation(relation), &relation.comment));
    let schemas = objects
        .namespaces
        .iter()
        .map(|schema| (Address::of("pg_namespace", schema.oid), &schema.comment));
    let constraints = constraints::all(objects)
        .map(|row| (Address::of("pg_constraint", row.constraint.oid), &row.constraint.comment));
    let all = relations.chain(schemas).chain(constraints);
    all.filter_map(|(address, comment)| Some((address, comment.as_ref()?)))
}

fn has_rule(relation: &Relation) -> bool {
    matches!(relation.kind, Kind::View | Kind::MaterializedView)
}
