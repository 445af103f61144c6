//! Runs a fence agent, with limits on its run time and retained output.
//!
//! A fence agent reads `name=value` lines on standard input, followed by `nodename=NODE` and `action=…`. The last 400
//! bytes of its output are kept.

use std::collections::BTreeMap;
use std::time::Duration;

use super::command;
pub use super::command::Keep;
use crate::engine::membership::fence::call::CommandOutcome;

/// Runs an agent until it exits or times out.
pub async fn run(agent: &str, input: &str, within: Duration, keep: Keep) -> CommandOutcome {
    command::run_fed(agent, &[], &BTreeMap::new(), input, within, keep).await
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::os::unix::fs::PermissionsExt;
    use std::path::Path;

    use tokio::time::timeout;

    use super::*;
    use crate::engine::membership::fence::metadata::METADATA_MAX_BYTES;
    use crate::host::command::output::TAIL_MAX_BYTES;

    const LONG: Duration = Duration::from_secs(60);

    fn script(dir: &Path, body: &str) -> String {
        let path = dir.join("fence_fake");
        // Copied by another process, so that no inherited write descriptor makes exec fail with ETXTBSY.
        let draft = dir.join("draft");
        std::fs::write(&draft, format!("#!/bin/sh\n{body}\n")).unwrap();
        std::fs::set_permissions(&draft, std::fs::Permissions::from_mode(0o755)).unwrap();
        std::process::Command::new("cp").arg("-p").arg(&draft).arg(&path).status().unwrap();
        path.display().to_string()
    }

    async fn run_script(body: &str, input: &str, within: Duration, keep: Keep) -> CommandOutcome {
        let dir = tempfile::tempdir().unwrap();
        run(&script(dir.path(), body), input, within, keep).await
    }

    #[tokio::test]
    async fn an_agent_receives_its_options_and_its_exit_code_is_returned() {
        let said = run_script("cat; echo bad >&2; exit 2", "plug=1\naction=status\n", LONG, Keep::End).await;
        assert_eq!(said, CommandOutcome::Ran { code: 2, output: "bad | plug=1 | action=status".to_owned() });
    }

    #[tokio::test]
    async fn a_missing_agent_is_absent_and_a_non_executable_one_fails() {
        assert_eq!(run("/no/such/agent", "", LONG, Keep::End).await, CommandOutcome::Absent);
        assert_matches!(run("/etc/passwd", "", LONG, Keep::End).await, CommandOutcome::Failed { .. });
    }

    #[tokio::test]
    async fn a_hung_agent_is_killed_with_its_children() {
        let dir = tempfile::tempdir().unwrap();
        let agent = script(dir.path(), "cd \"${0%/*}\"; echo waiting; sleep 600 & echo $! >child; wait");
        let said = run(&agent, "", Duration::from_secs(5), Keep::End).await;
        let CommandOutcome::Failed { why } = said else { panic!("{said:?}") };
        assert!(why.contains("timed out") && why.contains("waiting"), "{why}");
        assert!(
            !crate::engine::reporting::output::hidden(&why).contains("waiting"),
            "a viewer would see the output: {why}"
        );
        let child: i32 = std::fs::read_to_string(dir.path().join("child")).unwrap().trim().parse().unwrap();
        let gone = || std::fs::read_to_string(format!("/proc/{child}/stat")).map_or(true, |s| s.contains(") Z"));
        let killed = async {
            while !gone() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(LONG, killed).await.expect("its child is killed");
    }

    #[tokio::test]
    async fn endless_output_is_read_and_not_kept() {
        let body = "i=0; while [ $i -lt 20000 ]; do echo 'a line of nothing at all, over and over again'; i=$((i+1)); done; \
                    echo the end >&2; exit 1";
        let said = run_script(body, "", LONG, Keep::End).await;
        let CommandOutcome::Ran { code: 1, output } = said else { panic!("{said:?}") };
        assert!(output.len() <= TAIL_MAX_BYTES + 10, "{} bytes", output.len());
        let CommandOutcome::Ran { output, .. } = run_script(body, "", LONG, Keep::Beginning).await else { panic!() };
        assert_eq!(output.len(), METADATA_MAX_BYTES);
    }

    #[tokio::test]
    async fn no_part_of_a_secret_is_kept_wherever_it_is_cut() {
        let secret = "correct-horse\tbattery-staple";
        let input = format!("passwd={secret}\npassphrase=horse\nplug=7\n");
        for filler in (300..420).step_by(7).chain((1500..1700).step_by(7)) {
            let body = format!("printf '%s' '{secret}'; head -c {filler} /dev/zero | tr '\\0' x; exit 1");
            let CommandOutcome::Ran { output, .. } = run_script(&body, &input, LONG, Keep::End).await else { panic!() };
            let kept = ["correct", "horse", "battery", "staple", "aple"].iter().find(|part| output.contains(**part));
            assert_eq!(kept, None, "{filler}: {output}");
        }
    }

    #[tokio::test]
    async fn a_child_that_holds_the_pipes_open_is_not_waited_for() {
        let said = run_script("sleep 600 & echo done", "", LONG, Keep::End).await;
        assert_eq!(said, CommandOutcome::Ran { code: 0, output: "done".to_owned() });
    }

    #[tokio::test]
    async fn unread_input_is_ignored_and_a_killed_agent_is_reported() {
        assert_matches!(
            run_script("exit 0", &"x=y\n".repeat(50_000), LONG, Keep::End).await,
            CommandOutcome::Ran { code: 0, .. }
        );
        let CommandOutcome::Failed { why } = run_script("kill -9 $$", "", LONG, Keep::End).await else { panic!() };
        assert!(why.contains("killed"), "{why}");
    }
}
