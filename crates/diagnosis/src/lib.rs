//! The engine of `corten why`: follows an unhealthy object to the cause, and names the smallest fix.
