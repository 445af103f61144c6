//! Names a resource for operators. A default name such as `systemd-2` does not say which service is meant.

use crate::package::{Resource, ResourceName};

/// The keys that can name a resource's subject, in order of preference. The web UI has the same list.
const SUBJECT_KEYS: [&str; 5] = ["image", "unit", "script", "agent", "command"];

impl ResourceName {
    /// The label of the resource with this name, or only the name if it is not among `resources`.
    pub(crate) fn label_among<'r>(&self, resources: impl IntoIterator<Item = &'r Resource>) -> String {
        resources.into_iter().find(|resource| resource.name == *self).map_or_else(|| self.to_string(), Resource::label)
    }
}

impl Resource {
    /// The unit, image, program, script or OCF agent that the resource runs. Arguments are omitted, because they can be secrets.
    pub(crate) fn subject(&self) -> Option<String> {
        let values = self.values();
        let (_, value) = SUBJECT_KEYS.iter().find_map(|wanted| values.iter().find(|(key, _)| key == wanted))?;
        let first = value.as_array().map_or(Some(value), |words| words.first());
        first?.as_str().map(str::to_owned)
    }

    /// The name and the subject, as in `systemd-2 (nginx.service)`.
    pub(crate) fn label(&self) -> String {
        match self.subject() {
            Some(subject) => format!("{} ({subject})", self.name),
            None => self.name.to_string(),
        }
    }

    /// A resource's status detail, preceded by its subject.
    pub(crate) fn described(&self, detail: &str) -> String {
        match self.subject() {
            Some(subject) if detail.is_empty() => subject,
            Some(subject) => format!("{subject}: {detail}"),
            None => detail.to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::package::parse;

    #[test]
    fn a_label_names_what_runs_but_no_argument() {
        for (settings, label) in [
            ("kind = 'systemd'\nunit = 'nginx'", "systemd (nginx.service)"),
            ("kind = 'program'\nname = 'app'\ncommand = ['/opt/shop', '--password=x']", "app (/opt/shop)"),
            ("kind = 'container'\nimage = 'localhost/shop:2'", "container (localhost/shop:2)"),
            ("kind = 'script'\nscript = '/etc/init.d/shop'\nunfenced = true", "script (/etc/init.d/shop)"),
            ("kind = 'ocf'\nagent = 'heartbeat:nginx'", "ocf (heartbeat:nginx)"),
            ("kind = 'ip'\naddress = '10.0.0.7/24'", "ip"),
        ] {
            let package = parse("p", &format!("name = 'p'\nnodes = ['n1']\n[[resource]]\n{settings}\n")).unwrap();
            assert_eq!(package.resources[0].label(), label);
            assert_eq!(package.resources[0].name.label_among(&package.resources), label);
        }
    }
}
