//! Scripted runs. Any commit changes what a seed means, so each bug that a seed has found gets one here.
//!
//! Uses `clients`, under the checks of every run. Tests: in this file.
