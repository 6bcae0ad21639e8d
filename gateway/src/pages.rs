//! Holds the static files that an embedding process supplies.

use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;

/// A static file.
#[derive(Clone, Debug)]
pub struct Page {
    /// The file's media type.
    pub kind: &'static str,
    /// The file's contents.
    pub bytes: Cow<'static, [u8]>,
}

/// A set of static files, looked up by URL path without the leading slash. A request for `/` gets `index.html`.
#[derive(Clone)]
pub struct Pages(Arc<Find>);

type Find = dyn Fn(&str) -> Option<Page> + Send + Sync;

impl Pages {
    /// Serves the files that `find` returns.
    pub fn new(find: impl Fn(&str) -> Option<Page> + Send + Sync + 'static) -> Self {
        Self(Arc::new(find))
    }

    /// Returns the media type for a file name, based on its extension.
    #[must_use]
    pub fn kind_of(name: &str) -> &'static str {
        match name.rsplit_once('.').map_or("", |(_, ending)| ending) {
            "html" => "text/html; charset=utf-8",
            "js" | "mjs" => "text/javascript; charset=utf-8",
            "css" => "text/css; charset=utf-8",
            "json" | "map" => "application/json",
            "svg" => "image/svg+xml",
            "png" => "image/png",
            "ico" => "image/x-icon",
            "woff2" => "font/woff2",
            "webmanifest" => "application/manifest+json",
            _ => "application/octet-stream",
        }
    }

    pub(crate) fn find(&self, name: &str) -> Option<Page> {
        (self.0)(name)
    }
}

impl fmt::Debug for Pages {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Pages(..)")
    }
}
