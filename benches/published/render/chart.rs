//! Draws the downtime after a power loss as SVG: a panel for each kind of service, with a bar for each product.

use super::Records;
use super::figures::Figure;
use super::record::Record;
use super::statistics::median;
use super::text::middle;

const WIDTH: u32 = 760;
const MARGIN: u32 = 20;
const BARS_AT: u32 = 220;
const LONGEST_BAR: f64 = 450.0;
const LINE: u32 = 24;
const OURS: &str = "#1f6feb";
const THEIRS: &str = "#8c959f";
const NOTE: &str = r##"font-size="11" fill="#57606a""##;

struct Panel {
    section: &'static str,
    title: &'static str,
    figure: &'static str,
    /// The subject and the label of each of pkgctl's bars, and of the peer's.
    ours: &'static [(&'static str, &'static str)],
    peer: &'static [(&'static str, &'static str)],
}

const PANELS: [Panel; 4] = [
    Panel {
        section: "keepalived",
        title: "Floating IP",
        figure: "power-off",
        ours: &[("pkgctl", "pkgctl, default"), ("pkgctl shortest", "pkgctl, shortest stable")],
        peer: &[("keepalived", "keepalived, default"), ("keepalived shortest", "keepalived, shortest stable")],
    },
    Panel {
        section: "pair",
        title: "Two nodes with fencing, 10 s fence delay",
        figure: "PowerLoss 10s",
        ours: &[("pkgctl", "pkgctl")],
        peer: &[("Pacemaker", "Pacemaker, default timeouts")],
    },
    Panel {
        section: "postgresql",
        title: "Replicated PostgreSQL",
        figure: "primary-lost",
        ours: &[("pkgctl default", "pkgctl, default"), ("pkgctl fast", "pkgctl, fast")],
        peer: &[("Patroni", "Patroni, shortest timeouts")],
    },
    Panel {
        section: "redis",
        title: "Replicated Redis",
        figure: "power loss",
        ours: &[("pkgctl", "pkgctl, fastest")],
        peer: &[("Sentinel", "Sentinel, down after 200 ms")],
    },
];

pub fn has_bars(records: &Records) -> bool {
    PANELS.iter().any(|panel| records.contains_key(panel.section))
}

pub fn draw(records: &Records) -> String {
    let mut canvas = Canvas { elements: Vec::new(), y: 32 };
    canvas.text(MARGIN, r#"font-size="17" font-weight="bold""#, "Downtime after the active node loses power");
    canvas.y += 18;
    let note =
        if has_bars(records) { "Medians; shorter is better. Each panel has its own scale." } else { "No results." };
    canvas.text(MARGIN, NOTE, note);
    for panel in &PANELS {
        if let Some(record) = records.get(panel.section) {
            canvas.panel(panel, record);
        }
    }
    let height = canvas.y + MARGIN;
    // The background keeps the text readable on a dark page.
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{WIDTH}\" height=\"{height}\" viewBox=\"0 0 {WIDTH} {height}\" \
         font-family=\"sans-serif\" font-size=\"13\" fill=\"#1f2328\">\n\
         <rect width=\"{WIDTH}\" height=\"{height}\" fill=\"#fff\"/>\n{}\n</svg>\n",
        canvas.elements.join("\n")
    )
}

struct Canvas {
    elements: Vec<String>,
    /// The baseline of the current line.
    y: u32,
}

impl Canvas {
    fn panel(&mut self, panel: &Panel, record: &Record) {
        self.y += LINE + 12;
        self.text(MARGIN, r#"font-weight="bold""#, panel.title);
        let ours = panel.ours.iter().map(|bar| (*bar, OURS));
        let bars: Vec<_> = ours.chain(panel.peer.iter().map(|bar| (*bar, THEIRS))).collect();
        let figures = bars.iter().filter_map(|((subject, _), _)| record.figures.get(subject, panel.figure));
        let longest = figures.map(|figure| median(&figure.runs)).fold(1.0, f64::max);
        for ((subject, label), colour) in bars {
            self.y += LINE;
            self.text(BARS_AT - 10, r#"text-anchor="end""#, label);
            match record.figures.get(subject, panel.figure) {
                Some(figure) => self.bar(figure, longest, colour),
                None => self.text(BARS_AT, NOTE, "skipped: not installed"),
            }
        }
        self.y += LINE - 4;
        self.text(BARS_AT, NOTE, &record.machine);
    }

    fn bar(&mut self, figure: &Figure, longest: f64, colour: &str) {
        let width = (LONGEST_BAR * median(&figure.runs) / longest).ceil() as u32;
        let top = self.y - 13;
        self.elements.push(format!(r#"<rect x="{BARS_AT}" y="{top}" width="{width}" height="17" fill="{colour}"/>"#));
        self.text(BARS_AT + width + 8, r#"font-weight="bold""#, &middle(figure));
    }

    fn text(&mut self, x: u32, style: &str, text: &str) {
        let text = text.replace('&', "&amp;").replace('<', "&lt;");
        self.elements.push(format!(r#"<text x="{x}" y="{}" {style}>{text}</text>"#, self.y));
    }
}
