//! Checks of the repository itself: documentation, scripts, templates, systemd units and source conventions.

mod ansible;
mod benchmarks;
mod docs;
mod examples;
mod pages;
mod scripts;
mod templates;
mod tidy;
mod units;
