//! Tests of past state in clusters that were reset, rebuilt or restored.

mod examples;
mod members;
mod property;
mod scenario;
