//! The embedded files of the applications. `examples/README.md` says what each one is for.

use clap::ValueEnum;

/// An application of `examples/`.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum Application {
    /// A product page with ranked reviews and "also bought"
    Retail,
    /// Leaderboards and a route planner
    Fitness,
    /// Charts, templates and alerts from raw log lines
    Logs,
    /// A timeline of merges, builds and deployments
    Bus,
    /// Estimated cloud cost against the bills
    Cost,
}

/// The files of one application.
pub(super) struct Files {
    /// The tables that are in PostgreSQL when the application runs in a checkout.
    pub postgres: Option<&'static str>,
    pub correction: Option<&'static str>,
    pub schema: &'static str,
    pub sample: &'static str,
    pub feed: &'static str,
    page: &'static str,
}

/// Embeds the file whose path in the repository consists of these parts.
macro_rules! embed {
    ($($part:literal),+) => {
        include_str!(concat!("../../../../../../", $($part),+))
    };
}

macro_rules! files {
    ($name:literal) => {
        Files {
            postgres: None,
            correction: None,
            schema: embed!("examples/", $name, "/schema.sql"),
            sample: embed!("examples/", $name, "/sample.sql"),
            feed: embed!("examples/", $name, "/feed.sql"),
            page: embed!("examples/", $name, "/page.js"),
        }
    };
    ($name:literal with postgres) => {
        Files {
            postgres: Some(embed!("examples/", $name, "/postgres.sql")),
            correction: Some(embed!("examples/", $name, "/correction.sql")),
            ..files!($name)
        }
    };
}

/// Lists files of a directory by their names.
macro_rules! directory {
    ($dir:literal, [$($name:literal),+ $(,)?]) => {
        &[$(($name, embed!($dir, $name))),+]
    };
}

const WEB: &[(&str, &str)] = directory!(
    "examples/web/",
    [
        "app.js",
        "chart.js",
        "dom.js",
        "panel.js",
        "style.css",
        "vendor/LICENSE",
        "vendor/uPlot.iife.min.js",
        "vendor/uPlot.min.css"
    ]
);

const PACKAGE: &[(&str, &str)] = directory!(
    "proto/typescript/dist/",
    [
        "client.js",
        "connection.js",
        "index.js",
        "json.js",
        "live.js",
        "producer.js",
        "subscription.js"
    ]
);

impl Application {
    pub(super) fn files(self) -> Files {
        match self {
            Application::Retail => files!("retail" with postgres),
            Application::Fitness => files!("fitness"),
            Application::Logs => files!("logs"),
            Application::Bus => files!("bus"),
            Application::Cost => files!("cost" with postgres),
        }
    }
}

impl Files {
    /// Returns the file that the web server has at `path`.
    pub fn served_at(&self, path: &str) -> Option<&'static str> {
        let find = |dir: &str, files: &[(&str, &'static str)]| {
            let wanted = path.strip_prefix(dir)?;
            files.iter().find(|(name, _)| *name == wanted).map(|(_, text)| *text)
        };
        match path {
            "/" => Some(embed!("examples/web/index.html")),
            "/page.js" => Some(self.page),
            _ => find("/web/", WEB).or_else(|| find("/proto/typescript/dist/", PACKAGE)),
        }
    }
}
