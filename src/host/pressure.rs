//! What the processes of this host wait for, as its kernel counts it (`/proc/pressure`): a check that fails on a machine that is
//! out of breath may say more of the machine than of the service.

use std::fs;

/// Below this part of the last ten seconds, in percent, nobody would blame the machine.
const NOTABLE: f64 = 20.0;

/// What they wait for, if it is notable; none too on a kernel that does not count it.
pub fn words() -> Option<String> {
    let waits = [("cpu", "a CPU"), ("io", "a disk"), ("memory", "memory")].into_iter().filter_map(|(file, what)| {
        let percent = share(&fs::read_to_string(format!("/proc/pressure/{file}")).ok()?)?;
        (percent >= NOTABLE).then(|| format!("for {what} {percent:.0} % of the time"))
    });
    let waits: Vec<String> = waits.collect();
    (!waits.is_empty()).then(|| format!("processes on this node are waiting {}", waits.join(", ")))
}

/// The part of the last ten seconds in which some process waited.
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
