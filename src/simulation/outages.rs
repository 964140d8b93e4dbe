//! The table of outages: what each event costs a client in each state of the cluster. `outages.txt` is its snapshot.
//!
//! The seeds check upper bounds. The table shows a change below them.

mod case;
#[cfg(test)]
mod tests;
mod trial;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;

use super::parallel_map;
use super::trace::Level;
use case::{COLUMNS, Case, EVENTS, STATES, TIMERS};
use trial::WarmUps;

/// Relative to the root of the repository.
const SNAPSHOT: &str = "src/simulation/outages.txt";
const HEADER: &str = "\
# Written by `gobgp-testbed/run simulate outages update`; see \"Outage table\" in docs/design/testing.md.
# A cell has the seconds of outage and the moves. `down`: still down 30 s after the event. `-`: cannot exist.
";

/// The names of a row's timers, state and event.
type RowName<'a> = [&'a str; 3];

/// Fails if the table differs from its snapshot.
pub(super) fn check() -> Result<(), String> {
    let table = measure();
    if print_changes(&table)? == table {
        return Ok(());
    }
    Err(format!(
        "the outages differ from {SNAPSHOT}; run `gobgp-testbed/run simulate outages update`, and give the reason for \
         each worse cell in the commit"
    ))
}

pub(super) fn update() -> Result<(), String> {
    let table = measure();
    print_changes(&table)?;
    fs::write(SNAPSHOT, table).map_err(|error| format!("failed to write {SNAPSHOT}: {error}"))
}

/// Prints every event of the worst trial of one cell.
pub(super) fn trace(row: RowName<'_>, column: &str) -> Result<(), String> {
    let case = named_case(row, column)?;
    if !case.can_exist() {
        return Err(format!("this combination cannot exist; choose a cell that has a value in {SNAPSHOT}"));
    }
    let worst = trial::worst(&case, Level::Details);
    println!("{}{}", worst.trace, worst.impact);
    Ok(())
}

fn named_case([timers, state, event]: RowName<'_>, column: &str) -> Result<Case, String> {
    Ok(Case {
        timers: named(&TIMERS, timers)?,
        state: named(&STATES, state)?,
        event: named(&EVENTS, event)?,
        column: named(&COLUMNS, column)?,
    })
}

fn named<T: Copy>(values: &[(&str, T)], name: &str) -> Result<T, String> {
    if let Some((_, value)) = values.iter().find(|(known, _)| *known == name) {
        return Ok(*value);
    }
    let names: Vec<&str> = values.iter().map(|(known, _)| *known).collect();
    Err(format!("unknown name '{name}'; use one of {}", names.join(", ")))
}

fn measure() -> String {
    let mut blocks: Vec<Vec<RowName<'_>>> = Vec::new();
    for (timers, _) in TIMERS {
        for (state_name, state) in STATES {
            let events = EVENTS.into_iter().filter(|(_, event)| state.is_tried_with(*event));
            blocks.push(events.map(|(event, _)| [timers, state_name, event]).collect());
        }
    }
    let jobs: Vec<_> = blocks.iter().flat_map(|rows| COLUMNS.map(|(column, _)| (rows, column))).collect();
    let columns = parallel_map(&jobs, |(rows, column)| measure_column(rows, column));

    let titles = format_row(["# timers", "state", "event"], &COLUMNS.map(|(column, _)| column.to_owned()));
    let mut table = HEADER.to_owned();
    for (rows, columns) in blocks.iter().zip(columns.chunks(COLUMNS.len())) {
        write!(table, "\n{titles}").unwrap();
        for (index, row) in rows.iter().enumerate() {
            let cells: Vec<String> = columns.iter().map(|column| column[index].clone()).collect();
            table.push_str(&format_row(*row, &cells));
        }
    }
    table
}

/// The cells of rows that differ only in their event.
fn measure_column(rows: &[RowName<'_>], column: &str) -> Vec<String> {
    let mut warm_ups = None;
    let mut cells = Vec::new();
    for row in rows {
        let case = named_case(*row, column).unwrap();
        if case.can_exist() {
            let warm_ups = warm_ups.get_or_insert_with(|| WarmUps::new(&case, Level::Off));
            cells.push(warm_ups.worst(&case).impact.to_string());
        } else {
            cells.push("-".to_owned());
        }
    }
    cells
}

fn format_row([timers, state, event]: RowName<'_>, cells: &[String]) -> String {
    let mut line = format!("{timers:<10}{state:<20}{event:<22}");
    for cell in cells {
        write!(line, "{cell:>13}").unwrap();
    }
    line + "\n"
}

/// Returns the snapshot.
fn print_changes(table: &str) -> Result<String, String> {
    let snapshot = fs::read_to_string(SNAPSHOT).map_err(|error| format!("failed to read {SNAPSHOT}: {error}"))?;
    let changes = changes(&snapshot, table);
    for change in &changes {
        println!("{change}");
    }
    println!("outages: {} cells, {} changed", cells(table).len(), changes.len());
    Ok(snapshot)
}

fn changes(old: &str, new: &str) -> Vec<String> {
    let mut old_cells = cells(old);
    let mut changes = Vec::new();
    for (name, value) in cells(new) {
        let old_value = old_cells.remove(&name).unwrap_or("-");
        if old_value != value {
            changes.push(format!("{name}: {old_value} -> {value}"));
        }
    }
    changes.extend(old_cells.iter().map(|(name, old_value)| format!("{name}: {old_value} -> -")));
    changes
}

/// The values in a table, by the arguments that [`trace`] takes.
fn cells(table: &str) -> BTreeMap<String, &str> {
    let mut cells = BTreeMap::new();
    for line in table.lines().filter(|line| !line.starts_with('#')) {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [timers, state, event, values @ ..] = &fields[..] else { continue };
        for ((column, _), value) in COLUMNS.iter().zip(values).filter(|(_, value)| **value != "-") {
            cells.insert(format!("{timers} {state} {event} {column}"), *value);
        }
    }
    cells
}
