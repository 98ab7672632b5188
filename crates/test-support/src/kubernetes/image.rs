//! Simulates container images with files from the host.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// An image with the host's system directories, for shell scripts.
pub const HOST_IMAGE: &str = "lifeboat.test/host";

/// The contents of a container's root directory.
#[derive(Debug, Clone)]
pub struct FakeImage {
    /// A binary and its path in the image.
    pub(super) program: Option<(PathBuf, String)>,
    /// Whether the host's system directories are included.
    pub(super) system: bool,
    /// Other host directories and their paths in the image.
    pub(super) directories: Vec<(PathBuf, String)>,
    pub(super) env: Vec<(String, String)>,
}

impl FakeImage {
    /// Creates a scratch image with one static binary, which is named after the image.
    #[must_use]
    pub fn from_binary(program: &Path) -> FakeImage {
        FakeImage {
            program: Some((program.into(), String::new())),
            system: false,
            directories: Vec::new(),
            env: Vec::new(),
        }
    }

    /// Creates an image with the host's system directories.
    #[must_use]
    pub fn from_host() -> FakeImage {
        FakeImage {
            program: None,
            system: true,
            directories: Vec::new(),
            env: Vec::new(),
        }
    }

    /// Adds the host's system directories, for a dynamically linked binary.
    #[must_use]
    pub fn with_system(mut self) -> FakeImage {
        self.system = true;
        self
    }

    #[must_use]
    pub fn with_directory(mut self, source: &Path, at: &str) -> FakeImage {
        self.directories.push((source.into(), at.into()));
        self
    }

    #[must_use]
    pub fn with_env(mut self, name: &str, value: &str) -> FakeImage {
        self.env.push((name.into(), value.into()));
        self
    }

    /// The command for a pod that does not name one.
    pub(super) fn entrypoint(&self) -> Vec<String> {
        let shell = || "/bin/sh".to_string();
        vec![
            self.program
                .as_ref()
                .map_or_else(shell, |(_, at)| at.clone()),
        ]
    }
}

/// The images that a cluster's nodes have.
#[derive(Debug, Clone)]
pub struct FakeImageStore(BTreeMap<String, FakeImage>);

impl Default for FakeImageStore {
    fn default() -> Self {
        FakeImageStore(BTreeMap::from([(
            HOST_IMAGE.to_string(),
            FakeImage::from_host(),
        )]))
    }
}

impl FakeImageStore {
    /// Adds an image. Its binary is placed in `/`, named after the last segment of `name`.
    #[must_use]
    pub fn with(mut self, name: &str, mut image: FakeImage) -> FakeImageStore {
        let last = name.rsplit('/').next().unwrap_or(name);
        let called = last.split([':', '@']).next().unwrap_or(last);
        if let Some((_, at)) = &mut image.program {
            *at = format!("/{called}");
        }
        self.0.insert(name.into(), image);
        self
    }

    pub(super) fn get(&self, name: &str) -> Option<&FakeImage> {
        self.0.get(name)
    }
}
