//! What a cluster says about itself: status, health, history, metrics, logs and notifications.

mod audit;
mod check_warnings;
mod doctor;
mod drift;
pub mod events;
mod health;
mod history;
mod metrics;
mod notifications;
mod outages;
mod package_checks;
mod reports;
mod results;
mod warnings;
