//! Huge pages, exclusive CPUs, preemption and credential providers.
