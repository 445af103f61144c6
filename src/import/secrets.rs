//! Finds passwords in imported commands and options, which often pass them without a telling name.

use std::sync::LazyLock;

use regex_lite::{Captures, Regex};

use crate::package::secret::mask_line;

/// The options of mysql, redis-cli, ldapsearch, sshpass, curl and mount.cifs, also as words in a TOML list.
static BEFORE_PASSWORD: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r#"([\s"](?:-p[\s",]*|-[aw][\s",]+|-u[\s",]+[^\s:]+:)|user(?:name)?=[^\s%]+%)[^\s",]+"#;
    Regex::new(pattern).expect("the pattern is valid")
});

/// The line with everything masked that may be a password.
pub fn masked(line: &str) -> String {
    BEFORE_PASSWORD.replace_all(&mask_line(line), |found: &Captures<'_>| format!("{}***", &found[1])).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_behind_common_options_are_masked() {
        for line in [
            "mysqladmin -uroot -pSECRET ping",
            r#"command = ["/usr/bin/redis-cli", "-a", "SECRET"]"#,
            "curl -u bob:SECRET localhost",
            "sshpass -p SECRET ssh x",
            r#"options = ["username=bob%SECRET"]"#,
            "db_password=SECRET",
        ] {
            assert!(!masked(line).contains("SECRET"), "{line}");
        }
        assert_eq!(masked("web-app -u bob"), "web-app -u bob");
    }
}
