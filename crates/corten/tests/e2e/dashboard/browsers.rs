//! Other browsers and clusters, small screens, the keyboard and the dark theme.
