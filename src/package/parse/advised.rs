//! Applies the timeouts that agents and scripts recommend, unless the package file sets its own.

use toml::de::DeValue;

use super::resource::TIMEOUT_MAX;
use super::{reread, tables};
use crate::package::{Advice, CheckMethod, Package, check};

/// Raises the timeouts that `text` omits to the longest recommendation from any node. Returns a description of each
/// change.
pub(crate) fn take_advice(text: &str, package: &mut Package, advice: &[Advice]) -> Vec<String> {
    let Some(sheet) = reread("", text) else { return Vec::new() };
    let mut taken = Vec::new();
    let root = sheet.table();
    for (resource, table) in package.resources.iter_mut().zip(tables(&root)) {
        let DeValue::Table(keys) = table.get_ref() else { continue };
        let has = |key: &str| keys.get(key).is_some();
        let has_check_timeout = match keys.get("check").map(|value| value.get_ref()) {
            Some(DeValue::Table(check)) => check.get("timeout").is_some(),
            other => other.is_some(),
        };
        let own_check = resource.check.as_mut().filter(|check| check.question == CheckMethod::Own);
        let times = [
            ("start_timeout", has("start_timeout"), TIMEOUT_MAX, Some(&mut resource.start_timeout)),
            ("stop_timeout", has("stop_timeout"), TIMEOUT_MAX, Some(&mut resource.stop_timeout)),
            ("check", has_check_timeout, check::TIMEOUT_MAX, own_check.map(|check| &mut check.timeout)),
        ];
        for (key, is_named, most, held) in times {
            let advised = advice.iter().filter(|one| one.resource == resource.name && one.key == key);
            let advised = advised.map(|one| one.time.min(most)).max();
            if let (false, Some(held), Some(time)) = (is_named, held, advised)
                && time > *held
            {
                *held = time;
                let value = if key == "check" { format!("{{ timeout = \"{time}\" }}") } else { format!("\"{time}\"") };
                taken.push(format!("{}: {key} = {value}", resource.name));
            }
        }
    }
    taken
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::package::{Millis, ResourceName, parse};

    #[test]
    fn the_longest_advice_raises_only_timeouts_that_the_file_omits() {
        let text = "name = \"p\"\nnodes = [\"n1\"]\n[[resource]]\nkind = \"ocf\"\nagent = \"heartbeat:nginx\"\nstop_timeout = \
                    \"70s\"\n[[resource]]\nkind = \"script\"\nscript = \"/x\"\ncheck = { timeout = \"1s\" }\n";
        let mut package = parse("p", text).unwrap();
        let advice = |resource: &str, key: &str, seconds| Advice {
            resource: ResourceName::new(resource).unwrap(),
            key: key.to_owned(),
            time: Millis::from_secs(seconds),
        };
        let all = [
            advice("ocf", "start_timeout", 90),
            advice("ocf", "start_timeout", 80),
            advice("ocf", "stop_timeout", 90),
            advice("ocf", "check", 1_000_000),
            advice("script", "start_timeout", 5),
            advice("script", "check", 30),
        ];
        let taken = take_advice(text, &mut package, &all);
        assert_eq!(taken, ["ocf: start_timeout = \"90s\"", "ocf: check = { timeout = \"3600s\" }"]);
        let [ocf, script] = &package.resources[..] else { panic!("two resources") };
        assert_eq!((ocf.start_timeout, ocf.stop_timeout), (Millis::from_secs(90), Millis::from_secs(70)));
        assert_eq!(
            (script.start_timeout, script.check.as_ref().unwrap().timeout),
            (Millis::from_secs(60), Millis(1000))
        );
        assert!(
            take_advice(&crate::package::to_toml(&package), &mut package, &all).is_empty(),
            "all of it is named there"
        );
    }
}
