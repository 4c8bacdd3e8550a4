//! Chaos and long-running tests. They run real node processes, and kill, pause and partition them.

#[cfg(test)]
mod cases;
#[cfg(test)]
mod clocks;
#[cfg(test)]
mod demo;
#[cfg(test)]
mod demo_screen;
#[cfg(test)]
mod failover;
#[cfg(test)]
mod faulty_disks;
#[cfg(test)]
mod firewall;
#[cfg(test)]
mod handles;
#[cfg(test)]
mod hostile;
#[cfg(test)]
mod identity;
#[cfg(test)]
mod large;
#[cfg(test)]
mod large_join;
#[cfg(test)]
mod latency;
#[cfg(test)]
mod leader_transfer;
#[cfg(test)]
mod lease_load;
#[cfg(test)]
mod member_faults;
#[cfg(test)]
mod members;
#[cfg(test)]
mod partitions;
#[cfg(test)]
mod pauses;
#[cfg(test)]
mod raw_client;
#[cfg(test)]
mod restore;
#[cfg(test)]
mod run;
#[cfg(test)]
mod snapshots;
#[cfg(test)]
mod soak;
#[cfg(test)]
mod test_cluster;
#[cfg(test)]
mod upgrade;

/// The shared helpers that this binary uses.
#[cfg(test)]
#[path = "../support"]
mod support {
    pub(crate) mod client;
    pub(crate) mod convergence;
    pub(crate) mod files;
    pub(crate) mod recorded_load;
    pub(crate) mod settings;
    pub(crate) mod stable_leader;
    pub(crate) mod terminal;
    pub(crate) mod timeouts;
    pub(crate) mod turns;
    pub(crate) mod wait;
}
