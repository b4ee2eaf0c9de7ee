//! Golden scripts and property tests for roles, grants and policies.
//!
//! ```text
//! stream NAME [owner=ROLE]
//! drop_stream NAME
//! role NAME [login=true] [password=BYTE] [if_not_exists=true] [QUOTA=NUMBER]…
//! alter NAME [login=BOOL] [password=BYTE] [QUOTA=NUMBER|none]…
//! drop_role NAME [if_exists=true]
//! grant PRIVILEGES OBJECT… to=ROLES       e.g. SELECT,INSERT; OBJECT is a table or "cluster"
//! revoke PRIVILEGES OBJECT… from=ROLES
//! join ROLES to=ROLES                     grant role membership
//! leave ROLES from=ROLES
//! policy NAME TABLE CONDITION to=ROLES    a policy without clauses
//! policy NAME TABLE CONDITION [to=ROLES] for=COMMAND [check=CONDITION] [restrictive=true]
//! drop_policy NAME TABLE [if_exists=true]
//! owner TABLE ROLE
//! may ROLE PRIVILEGE OBJECT               check a privilege
//! owns ROLE TABLE                         check ownership
//! drops ROLE TABLE                        check permission to drop
//! rows ROLE TABLE [for=COMMAND]           print the conditions on existing rows
//! new_rows ROLE TABLE for=COMMAND         print the conditions on new rows
//! unchecked ROLE TABLE                    check for writes that no policy restricts
//! show
//! restart                                 checkpoint and restore
//! restore HEX                             restore from these bytes
//! ```

use std::collections::BTreeSet;
use std::error::Error;
use std::fmt::Write as _;

use alluvium_core::ids::Index;
use alluvium_core::meta::access::decide::{allows, drops, owns, roles_of};
use alluvium_core::meta::access::policy::{existing_rows, has_unchecked_writes, new_rows};
use alluvium_core::meta::access::{
    ADMIN, AccessCommand, Granted, Object, Policy, PolicyClauses, Privilege, Quota, QuotaChanges,
    RowCommand, RowsVisible, Verifiers,
};
use alluvium_core::meta::version::ROW_SECURITY;
use alluvium_core::meta::{Meta, MetaCommand, MetaOutcome};
use alluvium_core::replica::Machine as _;
use alluvium_core::schema::{Column, ColumnType, StreamSchema};
use alluvium_core::stream::{StreamDefinition, Survive};
use alluvium_core::time::Time;
use goldenscript::ArgumentConsumer;
use proptest::collection::{btree_map, btree_set, vec};
use proptest::prelude::{Just, Strategy, any, prop_oneof, proptest};
use proptest::{option, sample};

use super::random::config;
use super::{Driven, bytes, number, positional, run_scripts};

#[test]
fn scripts() {
    run_scripts::<AccessRunner>("access");
}

#[derive(Default)]
struct AccessRunner {
    driven: Driven<Meta>,
}

impl goldenscript::Runner for AccessRunner {
    type Command = goldenscript::Command;

    fn run(
        &mut self,
        command: &goldenscript::Command,
        _context: &goldenscript::Context,
    ) -> Result<String, Box<dyn Error>> {
        let mut args = command.consume_args();
        let access = self.driven.machine.access();
        let output = match command.name.as_str() {
            "may" => {
                let (role, privilege) = (pos(&mut args)?, privilege(&pos(&mut args)?)?);
                let decision = allows(access, &role, privilege, &object(&pos(&mut args)?));
                decision.map_or_else(|refused| refused.to_string(), |()| "yes".into()) + "\n"
            }
            "owns" => {
                let decision = owns(access, &pos(&mut args)?, &pos(&mut args)?);
                decision.map_or_else(|refused| refused.to_string(), |()| "yes".into()) + "\n"
            }
            "drops" => {
                let decision = drops(access, &pos(&mut args)?, &pos(&mut args)?);
                decision.map_or_else(|refused| refused.to_string(), |()| "yes".into()) + "\n"
            }
            name @ ("rows" | "new_rows") => {
                let command = args.take_key("for").and_then(row_command);
                let rows = if name == "rows" { existing_rows } else { new_rows };
                let role = pos(&mut args)?;
                let table = pos(&mut args)?;
                show_rows(&rows(access, &role, &table, command.unwrap_or(RowCommand::Select)))
            }
            "unchecked" => {
                format!("{}\n", has_unchecked_writes(access, &pos(&mut args)?, &pos(&mut args)?))
            }
            "show" => show(&self.driven.machine),
            "restart" => self.driven.restart()?,
            "restore" => {
                self.driven.machine = Meta::restore(&bytes(&mut args)?)?;
                String::new()
            }
            name => {
                let command = meta_command(name, &mut args)?;
                show_outcome(&self.driven.apply(&command.encode())?)
            }
        };
        args.reject_next()?;
        Ok(output)
    }
}

fn pos(args: &mut ArgumentConsumer<'_>) -> Result<String, String> {
    positional(args, "an argument")
}

fn meta_command(
    name: &str,
    args: &mut ArgumentConsumer<'_>,
) -> Result<MetaCommand, Box<dyn Error>> {
    let command = match name {
        "stream" => {
            let owner = args.take_key("owner").map(str::to_owned);
            let create = create(&pos(args)?);
            return Ok(match owner {
                Some(owner) => MetaCommand::Owned { owner, create: Box::new(create) },
                None => create,
            });
        }
        "drop_stream" => {
            return Ok(MetaCommand::DropStream { name: pos(args)?, if_exists: false });
        }
        "role" => AccessCommand::CreateRole {
            login: number(args.take_key("login"), false)?,
            verifiers: password(args)?,
            if_not_exists: number(args.take_key("if_not_exists"), false)?,
            quotas: quotas(args)?,
            name: pos(args)?,
        },
        "alter" => AccessCommand::AlterRole {
            login: args.take_key("login").map(str::parse).transpose()?,
            verifiers: password(args)?,
            quotas: quotas(args)?,
            name: pos(args)?,
        },
        "drop_role" => AccessCommand::DropRole {
            if_exists: number(args.take_key("if_exists"), false)?,
            name: pos(args)?,
        },
        "grant" => AccessCommand::Grant { to: names(args.take_key("to")), granted: granted(args)? },
        "revoke" => {
            AccessCommand::Revoke { from: names(args.take_key("from")), granted: granted(args)? }
        }
        "join" => {
            let to = names(args.take_key("to"));
            AccessCommand::Grant { granted: Granted::Roles(names(Some(&pos(args)?))), to }
        }
        "leave" => {
            let from = names(args.take_key("from"));
            AccessCommand::Revoke { granted: Granted::Roles(names(Some(&pos(args)?))), from }
        }
        "policy" => create_policy(args)?,
        "drop_policy" => AccessCommand::DropPolicy {
            if_exists: number(args.take_key("if_exists"), false)?,
            name: pos(args)?,
            table: pos(args)?,
        },
        "owner" => AccessCommand::SetOwner { table: pos(args)?, owner: pos(args)? },
        name => return Err(format!("unknown command {name}").into()),
    };
    Ok(MetaCommand::Access(command))
}

fn create_policy(args: &mut ArgumentConsumer<'_>) -> Result<AccessCommand, Box<dyn Error>> {
    let roles = names(args.take_key("to"));
    let check = args.take_key("check").map(str::to_owned);
    let is_restrictive = number(args.take_key("restrictive"), false)?;
    let clauses = args.take_key("for").map(|command| PolicyClauses {
        command: row_command(command),
        check,
        is_public: roles.is_empty(),
        is_restrictive,
    });
    let name = pos(args)?;
    let table = pos(args)?;
    let policy = Policy { roles, condition: pos(args)?, clauses };
    Ok(AccessCommand::CreatePolicy { name, table, policy })
}

/// Returns `None` for `ALL`.
fn row_command(text: &str) -> Option<RowCommand> {
    RowCommand::ALL.into_iter().find(|command| command.keyword() == text)
}

fn show_rows(rows: &RowsVisible) -> String {
    let RowsVisible::Where(lists) = rows else { return "all\n".into() };
    let lists = Vec::from_iter(lists.iter().map(|conditions| format!("{conditions:?}")));
    format!("where {}\n", lists.join(" and "))
}

fn granted(args: &mut ArgumentConsumer<'_>) -> Result<Granted, String> {
    let privileges = pos(args)?.split(',').map(privilege).collect::<Result<_, _>>()?;
    let objects = std::iter::from_fn(|| args.next_pos().map(object)).collect();
    Ok(Granted::Privileges(privileges, objects))
}

fn privilege(text: &str) -> Result<Privilege, String> {
    let found = Privilege::ALL.into_iter().find(|known| known.to_string() == text);
    found.ok_or_else(|| format!("{text} is no privilege"))
}

fn object(text: &str) -> Object {
    if text == "cluster" { Object::Cluster } else { Object::Table(text.into()) }
}

fn names(text: Option<&str>) -> BTreeSet<String> {
    text.into_iter().flat_map(|text| text.split(',')).map(str::to_owned).collect()
}

fn password(args: &mut ArgumentConsumer<'_>) -> Result<Option<Verifiers>, String> {
    let Some(byte) = args.take_key("password") else { return Ok(None) };
    Ok(Some(verifiers(number(Some(byte), 0)?)))
}

fn quotas(args: &mut ArgumentConsumer<'_>) -> Result<QuotaChanges, String> {
    let mut changes = QuotaChanges::new();
    for quota in Quota::ALL {
        match args.take_key(quota.name()) {
            None => {}
            Some("none") => drop(changes.insert(quota, None)),
            most => drop(changes.insert(quota, Some(number(most, 0)?))),
        }
    }
    Ok(changes)
}

fn verifiers(byte: u8) -> Verifiers {
    Verifiers {
        iterations: 4_096,
        salt: vec![byte; 16],
        stored_key: [byte; 32],
        server_key: [byte; 32],
        argon2: format!("$argon2id$v=19$m=8,t=1,p=1${byte}"),
        sha512: None,
    }
}

/// Returns the command that creates a stream of one column and one partition.
pub fn create(name: &str) -> MetaCommand {
    let column = Column::new("id", ColumnType::BigInt, false);
    let definition = StreamDefinition {
        name: name.into(),
        schema: StreamSchema::new(vec![column]).expect("one column"),
        partition_by: vec![0],
        event_time: None,
        partitions: 1,
        retention: None,
        local_retention: None,
        replicas: 1,
        survive: Survive::Node,
        locality: Vec::new(),
    };
    MetaCommand::CreateStream { definition, if_not_exists: true, created_at: Time(0) }
}

fn show_outcome(outcome: &MetaOutcome) -> String {
    match outcome {
        MetaOutcome::AccessChanged => "done\n".into(),
        MetaOutcome::AccessRefused(invalid) => format!("refused: {invalid}\n"),
        MetaOutcome::NothingToDo => "nothing to do\n".into(),
        MetaOutcome::Invalid { reason } => format!("skipped: {reason}\n"),
        MetaOutcome::StreamCreated(stream) => format!("created {}\n", stream.definition.name),
        MetaOutcome::StreamDropped(stream) => format!("dropped {}\n", stream.definition.name),
        other => format!("{other:?}\n"),
    }
}

fn show(meta: &Meta) -> String {
    let access = meta.access();
    let mut text = String::new();
    for (name, role) in access.roles() {
        let login = if role.login { " logs in" } else { "" };
        let password = if role.verifiers.is_some() { " by password" } else { "" };
        write!(text, "{name}{login}{password}, in {:?}", role.member_of).unwrap();
        for (quota, most) in &role.quotas {
            write!(text, ", {} {most}", quota.name()).unwrap();
        }
        text.push('\n');
    }
    for ((role, object), privileges) in access.grants() {
        let privileges: Vec<_> = privileges.iter().map(ToString::to_string).collect();
        writeln!(text, "{role} has {} on {object}", privileges.join(" ")).unwrap();
    }
    for table in meta.streams().keys() {
        writeln!(text, "{table} of {:?}", access.owner(table)).unwrap();
    }
    for ((table, name), policy) in access.policies() {
        writeln!(text, "policy {name} on {table} to {:?}: {}", policy.roles, policy.condition)
            .unwrap();
    }
    text
}

fn role_names() -> impl Strategy<Value = String> {
    sample::select(vec!["admin", "operator", "a", "b", "c", "d"]).prop_map(str::to_owned)
}

fn objects() -> impl Strategy<Value = Object> {
    prop_oneof![Just(Object::Cluster), "[x-z]".prop_map(Object::Table)]
}

fn grants() -> impl Strategy<Value = Granted> {
    prop_oneof![
        btree_set(role_names(), 1..3).prop_map(Granted::Roles),
        (btree_set(sample::select(Privilege::ALL.to_vec()), 1..3), btree_set(objects(), 1..3))
            .prop_map(|(privileges, objects)| Granted::Privileges(privileges, objects)),
    ]
}

fn clauses() -> impl Strategy<Value = PolicyClauses> {
    let command = option::of(sample::select(RowCommand::ALL.to_vec()));
    (command, option::of("id < [1-9]"), any::<bool>(), any::<bool>()).prop_map(
        |(command, check, is_public, is_restrictive)| PolicyClauses {
            command,
            check,
            is_public,
            is_restrictive,
        },
    )
}

fn quota_changes() -> impl Strategy<Value = QuotaChanges> {
    btree_map(sample::select(Quota::ALL.to_vec()), option::of(any::<u64>()), 0..3)
}

/// Generates commands that change access to the streams `x` to `z`, and create and drop those.
pub fn access_commands() -> impl Strategy<Value = MetaCommand> {
    let password = || option::of(any::<u8>().prop_map(verifiers));
    let roles = || btree_set(role_names(), 1..3);
    let command = prop_oneof![
        (role_names(), any::<bool>(), password(), any::<bool>(), quota_changes()).prop_map(
            |(name, login, verifiers, if_not_exists, quotas)| AccessCommand::CreateRole {
                name,
                login,
                verifiers,
                if_not_exists,
                quotas
            }
        ),
        (role_names(), option::of(any::<bool>()), password(), quota_changes()).prop_map(
            |(name, login, verifiers, quotas)| AccessCommand::AlterRole {
                name,
                login,
                verifiers,
                quotas
            }
        ),
        (role_names(), any::<bool>())
            .prop_map(|(name, if_exists)| AccessCommand::DropRole { name, if_exists }),
        (grants(), roles()).prop_map(|(granted, to)| AccessCommand::Grant { granted, to }),
        (grants(), roles()).prop_map(|(granted, to)| AccessCommand::Grant { granted, to }),
        (grants(), roles()).prop_map(|(granted, from)| AccessCommand::Revoke { granted, from }),
        ("[p-q]", "[x-z]", roles(), option::of(clauses())).prop_map(
            |(name, table, roles, clauses)| {
                let policy = Policy { roles, condition: "id = 1".into(), clauses };
                AccessCommand::CreatePolicy { name, table, policy }
            }
        ),
        ("[p-q]", "[x-z]", any::<bool>()).prop_map(|(name, table, if_exists)| {
            AccessCommand::DropPolicy { name, table, if_exists }
        }),
        ("[x-z]", role_names()).prop_map(|(table, owner)| AccessCommand::SetOwner { table, owner }),
    ];
    prop_oneof![
        8 => command.prop_map(MetaCommand::Access),
        1 => "[x-z]".prop_map(|name| create(&name)),
        1 => ("[x-z]", role_names()).prop_map(|(name, owner)| MetaCommand::Owned {
            owner,
            create: Box::new(create(&name)),
        }),
        1 => "[x-z]".prop_map(|name| MetaCommand::DropStream { name, if_exists: true }),
    ]
}

/// Returns a policy with every clause, and a grant of each part of `INSERT`, both on `x`.
fn row_security_commands() -> [MetaCommand; 2] {
    let roles = BTreeSet::from(["operator".to_owned()]);
    let clauses = PolicyClauses {
        command: Some(RowCommand::Update),
        check: Some("b".into()),
        is_public: false,
        is_restrictive: true,
    };
    let policy = Policy { roles: roles.clone(), condition: "a".into(), clauses: Some(clauses) };
    let granted = Granted::Privileges(Privilege::WRITES.into(), [object("x")].into());
    let create = AccessCommand::CreatePolicy { name: "p".into(), table: "x".into(), policy };
    [create, AccessCommand::Grant { granted, to: roles }].map(MetaCommand::Access)
}

#[test]
fn row_security_has_pinned_encodings_and_needs_its_cluster_version() {
    let hex = |bytes: &[u8]| String::from_iter(bytes.iter().map(|byte| format!("{byte:02x}")));
    let operator = "01000000080000006f70657261746f72";
    let clauses = "030101000000620001";
    let entries = [
        format!("130b01000000700100000078{operator}0100000061{clauses}"),
        format!("1304010300000006070801000000010100000078{operator}"),
    ];
    // Version 12 ends with the exempt stream, and with the clauses of each policy.
    let ends = [format!("0001{clauses}"), "00".to_owned()];
    for ((command, entry), end) in row_security_commands().iter().zip(entries).zip(ends) {
        assert!(hex(&command.encode()).ends_with(&entry), "{}", hex(&command.encode()));
        let mut meta = Meta::default();
        assert_eq!(meta.check_cluster_version(command).unwrap_err().needed, ROW_SECURITY);
        meta.apply(Index(1), &create("x").encode()).unwrap();
        assert!(meta.checkpoint()[0] < 12);
        meta.apply(Index(2), &command.encode()).unwrap();
        let checkpoint = hex(&meta.checkpoint());
        assert!(checkpoint.starts_with("0c") && checkpoint.ends_with(&end), "{checkpoint}");
    }
}

proptest! {
    #![proptest_config(config())]

    /// For any commands: encoding round-trips, a checkpoint restores the same state (which also
    /// rules out cycles and dangling grants), and the last admin is never lost.
    #[test]
    fn commands_keep_the_rules(commands in vec(access_commands(), 0..60)) {
        let mut meta = Meta::default();
        for (at, command) in (1_u64..).zip(commands) {
            let bytes = command.encode();
            assert_eq!(MetaCommand::decode(&bytes).expect("what was encoded"), command);
            let before = meta.clone();
            let outcome = meta.apply(Index(at), &bytes).expect("a sound command");
            if matches!(outcome, MetaOutcome::AccessRefused(_) | MetaOutcome::NothingToDo) {
                assert_eq!(meta, before, "{outcome:?} changed something");
            }
            let restored = Meta::restore(&meta.checkpoint()).expect("a sound checkpoint");
            assert_eq!(restored, meta);
            let admins = |meta: &Meta| {
                meta.access().roles().iter().any(|(name, role)| {
                    let cluster = Object::Cluster;
                    role.login && allows(meta.access(), name, Privilege::Admin, &cluster).is_ok()
                })
            };
            assert!(!admins(&before) || admins(&meta), "the last admin is gone");
        }
    }

    /// A role has no access without a grant, ownership or membership.
    #[test]
    fn access_is_denied_by_default(commands in vec(access_commands(), 0..40)) {
        let mut meta = Meta::default();
        for (at, command) in (1_u64..).zip(commands) {
            meta.apply(Index(at), &command.encode()).expect("a sound command");
        }
        let access = meta.access();
        for name in access.roles().keys() {
            let roles = roles_of(access, name);
            let has_admin = access.grants().iter().any(|((role, _), privileges)| {
                roles.contains(role.as_str()) && privileges.contains(&Privilege::Admin)
            });
            if roles.contains(ADMIN) || has_admin {
                continue;
            }
            for object in ["x", "y", "z"].map(|table| Object::Table(table.into())) {
                let Object::Table(table) = &object else { continue };
                let is_owner = access.owner(table).is_some_and(|owner| roles.contains(owner));
                let is_granted = roles.iter().any(|role| {
                    let held = access.grants().get(&((*role).to_owned(), object.clone()));
                    held.is_some_and(|held| held.contains(&Privilege::Select))
                });
                let decision = allows(access, name, Privilege::Select, &object);
                assert_eq!(decision.is_ok(), is_owner || is_granted, "{name} on {object}");
            }
        }
    }
}
