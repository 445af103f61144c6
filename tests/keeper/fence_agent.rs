//! Runs a real fence agent, `fence_dummy` from Debian's fence-agents, which keeps its power state in a file. The tests
//! are skipped if it is not installed.

use std::path::Path;
use std::time::Duration;

use pkgctl::engine::membership::fence::call::{CODE_OFF, CODE_ON, CommandOutcome};
use pkgctl::engine::membership::fence::metadata::Metadata;
use pkgctl::engine::membership::fence::{FenceAction, FenceDevice, TIMEOUT_DEFAULT};
use pkgctl::host::fence_agent::{Keep, run};
use pkgctl::package::{Millis, NodeName};

const AGENT: &str = "/usr/sbin/fence_dummy";

fn is_there() -> bool {
    let there = Path::new(AGENT).exists();
    if !there {
        test_support::skip!("{AGENT} is not there (apt install fence-agents)");
    }
    there
}

fn device(options: &[(&str, &str)]) -> FenceDevice {
    let options = options.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    FenceDevice {
        agent: AGENT.to_owned(),
        options,
        action: FenceAction::Off,
        timeout: TIMEOUT_DEFAULT,
        delay: Millis(0),
    }
}

async fn invoke(device: &FenceDevice, action: &str) -> CommandOutcome {
    let input = device.input(&NodeName::new("n1").unwrap(), action);
    run(AGENT, &input, Duration::from_secs(60), Keep::End).await
}

fn code(said: &CommandOutcome) -> i32 {
    let CommandOutcome::Ran { code, .. } = said else { panic!("{said:?}") };
    *code
}

#[tokio::test]
async fn options_are_validated_against_a_real_agents_metadata() {
    if !is_there() {
        return;
    }
    let said = run(AGENT, "action=metadata\n", Duration::from_secs(60), Keep::Beginning).await;
    let CommandOutcome::Ran { code: 0, output } = said else { panic!("{said:?}") };
    let metadata = Metadata::read(&output).expect("metadata");
    assert_eq!(metadata.problems(&device(&[("status_file", "/tmp/x"), ("verbose", "1")])), [""; 0]);
    let bad = metadata.problems(&device(&[("statusfile", "/tmp/x"), ("plague", "1")]));
    assert_eq!(bad.len(), 2, "{bad:?}");
    assert!(bad.iter().any(|problem| problem.contains("did you mean 'status_file'?")), "{bad:?}");
}

#[tokio::test]
async fn a_real_agent_switches_power_and_reports_its_status() {
    if !is_there() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("status");
    let device = device(&[("status_file", file.to_str().unwrap())]);
    assert_eq!(code(&invoke(&device, "on").await), 0);
    assert_eq!(code(&invoke(&device, "status").await), CODE_ON);
    assert_eq!(code(&invoke(&device, "monitor").await), 0);
    assert_eq!(code(&invoke(&device, "off").await), 0);
    assert_eq!(code(&invoke(&device, "status").await), CODE_OFF);
    assert_eq!(std::fs::read_to_string(&file).unwrap().trim(), "off");
}

#[tokio::test]
async fn a_real_agents_error_output_is_kept() {
    if !is_there() {
        return;
    }
    let said = invoke(&device(&[("status_file", "/no/such/directory/status"), ("power_timeout", "1")]), "on").await;
    let CommandOutcome::Ran { code, output } = said else { panic!("{said:?}") };
    assert_ne!(code, 0);
    println!("it said: {output}");
    assert!(output.contains("/no/such/directory"), "{output}");
}
