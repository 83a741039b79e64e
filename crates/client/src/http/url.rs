//! URLs of outgoing requests, which keep their secrets out of logs and errors.

use leveret_text::redact;
use percent_encoding::percent_decode_str;
use std::fmt;
use std::str::FromStr;
use url::Url;

/// An `http` or `https` URL. `Display` and `Debug` omit its credentials and its query.
#[derive(Clone, PartialEq, Eq)]
pub struct HttpUrl {
    /// The URL without credentials and fragment.
    url: Url,
    /// The percent-decoded user name and password.
    credentials: Option<(String, String)>,
}

/// An invalid URL. It holds the URL as [`redact`] prints it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected http://HOST:PORT/PATH or https://HOST:PORT/PATH, found '{0}'")]
pub struct UrlError(pub String);

impl FromStr for HttpUrl {
    type Err = UrlError;

    fn from_str(text: &str) -> Result<Self, UrlError> {
        let invalid = || UrlError(redact(text));
        let mut url = Url::parse(text).map_err(|_| invalid())?;
        if !matches!(url.scheme(), "http" | "https") {
            return Err(invalid());
        }
        let decode = |part: &str| percent_decode_str(part).decode_utf8_lossy().into_owned();
        let credentials = (!url.username().is_empty() || url.password().is_some())
            .then(|| (decode(url.username()), decode(url.password().unwrap_or_default())));
        url.set_password(None).and_then(|()| url.set_username("")).map_err(|()| invalid())?;
        url.set_fragment(None);
        Ok(Self { url, credentials })
    }
}

impl HttpUrl {
    /// Returns whether the scheme is `https`.
    pub fn is_https(&self) -> bool {
        self.url.scheme() == "https"
    }

    /// Returns the URL without its credentials. The query may still hold a secret.
    pub fn as_url(&self) -> &Url {
        &self.url
    }

    /// Returns the user name and password.
    pub fn credentials(&self) -> Option<(&str, &str)> {
        self.credentials.as_ref().map(|(user, password)| (&**user, &**password))
    }

    /// Replaces the user name and password.
    #[must_use]
    pub fn with_credentials(self, credentials: Option<(String, String)>) -> Self {
        Self { credentials, ..self }
    }

    /// Appends a percent-encoded path to this URL's path, which acts as a prefix. A query in `path`
    /// follows this URL's query. As in every URL, `.` and `..` segments are resolved.
    #[must_use]
    pub fn with_path(mut self, path: &str) -> Self {
        let (path, query) = path.split_once('?').map_or((path, None), |(p, q)| (p, Some(q)));
        let prefix = self.url.path().trim_end_matches('/');
        let joined = format!("{prefix}/{}", path.strip_prefix('/').unwrap_or(path));
        self.url.set_path(&joined);
        if let Some(query) = query {
            let own = self.url.query().map(|own| format!("{own}&")).unwrap_or_default();
            self.url.set_query(Some(&format!("{own}{query}")));
        }
        self
    }

    /// Appends form-encoded parameters to the query.
    #[must_use]
    pub fn with_query<'a>(mut self, pairs: impl IntoIterator<Item = (&'a str, &'a str)>) -> Self {
        for (name, value) in pairs {
            self.url.query_pairs_mut().append_pair(name, value);
        }
        self
    }
}

impl fmt::Display for HttpUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.url[..url::Position::AfterPath])
    }
}

impl fmt::Debug for HttpUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_not_printed() {
        let url: HttpUrl = "https://a%40b:s3%2Fcret@host:1/x?key=s3cret#f".parse().unwrap();
        assert_eq!(url.credentials(), Some(("a@b", "s3/cret")));
        assert_eq!(format!("{url} {url:?}"), "https://host:1/x https://host:1/x");
        for (text, shown) in [
            ("ftp://u:s3cret@host/x", "ftp://***@host/x"),
            ("http://u:s3/cret@host/x?k=s3cret", "http://***@host/x?***"),
            ("http://u:s3?cret@host/x", "http://***"),
            ("u:s3://cret@host", "***@host"),
            ("localhost:4318", "localhost:4318"),
        ] {
            assert_eq!(text.parse::<HttpUrl>(), Err(UrlError(shown.to_owned())));
        }
    }

    #[test]
    fn paths_and_queries_are_appended() {
        let joined = |base: &str, path| base.parse::<HttpUrl>().unwrap().with_path(path);
        assert_eq!(joined("http://h", "/a/%2F/").as_url().as_str(), "http://h/a/%2F/");
        let url = joined("http://h/mq/?a=1", "api?b=2").with_query([("c", "x y")]);
        assert_eq!(url.as_url().as_str(), "http://h/mq/api?a=1&b=2&c=x+y");
    }
}
