//! Reads pressure stall information (`/proc/pressure`). A health check may fail because the host is overloaded and not
//! because the service is broken.

use std::fs;

/// The lowest pressure that is reported, as a percentage of the last ten seconds.
const NOTABLE: f64 = 20.0;

/// Describes significant pressure. `None` if there is none or the kernel does not measure it.
pub fn words() -> Option<String> {
    let waits = [("cpu", "a CPU"), ("io", "a disk"), ("memory", "memory")].into_iter().filter_map(|(file, what)| {
        let percent = share(&fs::read_to_string(format!("/proc/pressure/{file}")).ok()?)?;
        (percent >= NOTABLE).then(|| format!("for {what} {percent:.0} % of the time"))
    });
    let waits: Vec<String> = waits.collect();
    (!waits.is_empty()).then(|| format!("processes on this node are waiting {}", waits.join(", ")))
}

/// The percentage of the last ten seconds in which some process was stalled.
fn share(text: &str) -> Option<f64> {
    text.lines().find(|line| line.starts_with("some "))?.split("avg10=").nth(1)?.split(' ').next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_share_of_the_last_seconds_is_read() {
        let text = "some avg10=64.83 avg60=41.82 avg300=24.94 total=301085144\nfull avg10=0.00 avg60=0.00 avg300=0.00 total=0\n";
        assert_eq!((share(text), share("")), (Some(64.83), None));
    }
}
