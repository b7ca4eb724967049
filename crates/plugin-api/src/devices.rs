//! The APIs for devices: device plugins, DRA drivers and pod resources.
