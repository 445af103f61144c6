//! Prints the results as a table and as JSON.

use pkgctl::print_table;
use serde_json::{Value, json};

use crate::bounds;
use crate::pacemaker;
use crate::published::{Figures, Unit};
use crate::testbed::{Measured, seconds, total};

/// The results for one number of packages.
pub struct Row {
    pub packages: usize,
    pub measured: Measured,
    /// Pacemaker's results, if it was measured.
    pub pacemaker: Option<pacemaker::Measured>,
}

/// Prints the results, and returns the number of missed bounds.
pub fn table(rows: &[Row]) -> usize {
    let mut head = vec!["PACKAGES", "ALL UP AFTER run", "AFTER A LOSS", "DISTURBED", "AFTER A POWER LOSS OF ALL"];
    head.extend(["IDLE % OF A CORE", "PAGES ADD", "CPU ms PER START"]);
    if rows.iter().any(|row| row.pacemaker.is_some()) {
        head.extend(["PACEMAKER: ALL UP", "AFTER A LOSS"]);
    }
    println!();
    print_table(&head, &rows.iter().map(cells).collect::<Vec<_>>());
    println!(
        "\nThree nodes on this machine, a package is an address and a program; a third of the packages is on the node that is \
         lost.\nIdle: agent, keeper and leashes of the node that takes most, with the packages it has."
    );
    let missed: Vec<String> = rows.iter().flat_map(|row| bounds::missed(row.packages, &row.measured)).collect();
    for missed in missed.iter() {
        println!("MISSED: {missed}");
    }
    missed.len()
}

fn cells(row: &Row) -> Vec<String> {
    let measured = &row.measured;
    let shares = |all: &std::collections::BTreeMap<String, f64>| {
        let each: Vec<String> = all.iter().map(|(role, share)| format!("{role} {share:.1}")).collect();
        format!("{:.1} ({})", total(all), each.join(", "))
    };
    let mut cells = vec![
        row.packages.to_string(),
        seconds(measured.run),
        seconds(measured.loss),
        measured.disturbed.to_string(),
        seconds(measured.power),
        format!("{} with {} packages", shares(&measured.idle), measured.idle_packages),
        format!("{:.2}", measured.watched),
        shares(&measured.start_cost),
    ];
    if let Some(pacemaker) = &row.pacemaker {
        cells.extend([seconds(pacemaker.up), seconds(pacemaker.loss)]);
    }
    cells
}

pub fn json(rows: &[Row]) -> Value {
    let one = |row: &Row| {
        let measured = &row.measured;
        json!({
            "packages": row.packages,
            "run_s": measured.run,
            "loss_s": measured.loss,
            "disturbed": measured.disturbed,
            "power_loss_of_all_s": measured.power,
            "idle_percent": measured.idle,
            "idle_packages": measured.idle_packages,
            "watched_percent": measured.watched,
            "start_cpu_ms": measured.start_cost,
            "pacemaker": row.pacemaker.as_ref().map(|p| json!({"run_s": p.up, "loss_s": p.loss})),
            "missed": bounds::missed(row.packages, measured),
        })
    };
    json!({ "rows": rows.iter().map(one).collect::<Vec<_>>() })
}

pub fn figures(rows: &[Row]) -> Figures {
    let mut figures = Figures::default();
    let ms = |seconds: Option<f64>| seconds.map(|seconds| seconds * 1000.0);
    for Row { packages, measured, pacemaker } in rows {
        let name = |what: &str| format!("{what} {packages}");
        figures.add("pkgctl", &name("start"), Unit::Milliseconds, ms(measured.run));
        figures.add("pkgctl", &name("failover"), Unit::Milliseconds, ms(measured.loss));
        figures.add("pkgctl", &name("disturbed"), Unit::Count, [measured.disturbed as f64]);
        figures.add("pkgctl", &name("recovery"), Unit::Milliseconds, ms(measured.power));
        figures.add("pkgctl", &name("idle"), Unit::Percent, [total(&measured.idle)]);
        figures.add("pkgctl", &name("watched"), Unit::Percent, [measured.watched]);
        if let Some(pacemaker) = pacemaker {
            figures.add("Pacemaker", &name("start"), Unit::Milliseconds, ms(pacemaker.up));
            figures.add("Pacemaker", &name("failover"), Unit::Milliseconds, ms(pacemaker.loss));
        }
    }
    figures
}
