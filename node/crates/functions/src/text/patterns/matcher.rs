//! Compiled regular expressions that choose among matches as PostgreSQL does.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;

use alluvium_sql::error::SqlError;
use regex_automata::meta::{BuildError, Regex};
use regex_automata::util::captures::Captures;
use regex_automata::util::syntax;
use regex_automata::{Anchored, Input, MatchKind};

use super::translate::{Choice, Translation, invalid, translate};

/// Number of compiled patterns that a thread keeps. Compiling takes far longer than matching.
const RECENT_MAX: usize = 16;
/// Maximum size of a pattern, which bounds the memory for compiling it.
const PATTERN_BYTES_MAX: usize = 256 << 10;

thread_local! {
    /// The patterns that were compiled last, the newest first.
    static RECENT: RefCell<VecDeque<Rc<Matcher>>> = const { RefCell::new(VecDeque::new()) };
}

/// A compiled pattern.
pub struct Matcher {
    pattern: String,
    flags: String,
    choice: Choice,
    /// Finds where the leftmost match starts.
    first: Regex,
    /// Considers every match from that start, if the choice among them needs it.
    all: Option<Regex>,
}

/// One match in a text.
pub struct Match {
    /// The position of the whole match.
    pub range: Range<usize>,
    captures: Captures,
}

impl Matcher {
    /// Like [`Self::compile`], but reuses a recent result.
    pub(super) fn of(pattern: &str, flags: &str) -> Result<Rc<Matcher>, SqlError> {
        RECENT.with_borrow_mut(|recent| {
            if let Some(known) = recent.iter().find(|it| it.pattern == pattern && it.flags == flags)
            {
                return Ok(Rc::clone(known));
            }
            let matcher = Rc::new(Matcher::compile(pattern, flags)?);
            recent.truncate(RECENT_MAX - 1);
            recent.push_front(Rc::clone(&matcher));
            Ok(matcher)
        })
    }

    /// Compiles a pattern under the options that the letters of `flags` name.
    pub fn compile(pattern: &str, flags: &str) -> Result<Matcher, SqlError> {
        if PATTERN_BYTES_MAX < pattern.len() {
            return Err(invalid(&format!("it is longer than {PATTERN_BYTES_MAX} bytes")));
        }
        let Translation { regex, options, choice } = translate(pattern, flags)?;
        let build = |kind| {
            Regex::builder()
                .syntax(syntax::Config::new().case_insensitive(options.ignores_case))
                .configure(Regex::config().match_kind(kind))
                .build(&regex)
                .map_err(|error| explain(&error))
        };
        let first = build(MatchKind::LeftmostFirst)?;
        let needs_all = matches!(choice, Choice::Longest | Choice::Shortest);
        let all = needs_all.then(|| build(MatchKind::All)).transpose()?;
        Ok(Matcher { pattern: pattern.into(), flags: flags.into(), choice, first, all })
    }

    /// Returns true if the pattern matches somewhere in the text.
    pub fn is_match(&self, text: &str) -> bool {
        self.first.is_match(text)
    }

    /// Returns the number of capturing groups.
    pub(super) fn group_count(&self) -> usize {
        self.first.captures_len().saturating_sub(1)
    }

    /// Returns the matches from byte `start` on. An empty match may follow another match directly.
    pub fn matches(&self, text: &str, start: usize) -> impl Iterator<Item = Match> {
        let mut next = Some(start);
        std::iter::from_fn(move || {
            let found = self.find(text, next?)?;
            let end = found.range.end;
            next = if found.range.is_empty() {
                text[end..].chars().next().map(|letter| end + letter.len_utf8())
            } else {
                Some(end)
            };
            Some(found)
        })
    }

    fn find(&self, text: &str, start: usize) -> Option<Match> {
        let input = Input::new(text).range(start..);
        let (regex, input) = match &self.all {
            None => (&self.first, input),
            Some(all) => {
                let start = self.first.search(&input)?.start();
                let input = input.range(start..).anchored(Anchored::Yes);
                (all, input.earliest(self.choice == Choice::Shortest))
            }
        };
        let mut captures = regex.create_captures();
        regex.search_captures(&input, &mut captures);
        let found = captures.get_match()?;
        let end = if self.choice == Choice::Rest { text.len() } else { found.end() };
        Some(Match { range: found.start()..end, captures })
    }
}

impl Match {
    /// Returns the position of a group if it took part in the match. Group 0 is the whole match.
    pub(super) fn group(&self, index: usize) -> Option<Range<usize>> {
        if index == 0 {
            return Some(self.range.clone());
        }
        let group = (index < self.captures.group_len()).then(|| self.captures.get_group(index));
        group.flatten().map(|span| span.range())
    }
}

fn explain(error: &BuildError) -> SqlError {
    // A syntax error shows the translated pattern first, and the reason last.
    let text = error.syntax_error().map(ToString::to_string).unwrap_or_default();
    invalid(text.rsplit_once("error: ").map_or("it is too complex", |(_, reason)| reason))
}
