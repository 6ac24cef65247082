//! What the nodes of a fleet do together: channels, the valve, integrations, custody, and leases for HTTP clients.
#![cfg(target_os = "linux")]

mod channels;
mod crowd;
mod custody;
mod desk;
mod examples;
mod http_leases;
mod integrations;
mod lock;
mod operated_leases;
mod race;
mod relay;
mod reservations;
mod roles;
mod tenures;
mod texts;
mod valve;
mod watched_leases;
