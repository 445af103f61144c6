//! What a cluster says about itself: status, health, history, metrics, logs and notifications.

mod audit;
mod doctor;
mod drift;
pub mod events;
mod health;
mod history;
mod metrics;
mod notifications;
mod outages;
mod reports;
mod results;
mod warnings;
