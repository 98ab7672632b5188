//! Defines the configurations with which kubectl and the plugin must behave alike.
//!
//! `$NAME` stands for a value of the test's cluster; see `Laptop::new`.

#[derive(Clone, Copy, Debug)]
pub(crate) enum Expected {
    Works,
    /// The API server knows the client as this user, who has no permissions.
    User(&'static str),
    /// Both fail, and the plugin says this.
    Fails(&'static str),
}

#[derive(Clone)]
pub(crate) struct Case {
    pub(crate) name: &'static str,
    /// Paths below the home directory, with their content.
    pub(crate) files: Vec<(&'static str, String)>,
    pub(crate) env: Vec<(&'static str, &'static str)>,
    pub(crate) flags: &'static str,
    pub(crate) expected: Expected,
    pub(crate) uses_proxy: bool,
    /// How often the credential plugin runs.
    pub(crate) plugin_runs: usize,
    pub(crate) is_in_pod: bool,
}

pub(crate) const CLUSTER: &str = "server: $SERVER, certificate-authority: $PKI/ca.crt";
const ADMIN: &str = "client-certificate: $PKI/admin.crt, client-key: $PKI/admin.key";
const NOBODY: &str = "system:serviceaccount:default:default";

fn kubeconfig(cluster: &str, user: &str) -> String {
    format!(
        "apiVersion: v1
kind: Config
current-context: test
contexts: [{{name: test, context: {{cluster: test, user: test}}}}]
clusters: [{{name: test, cluster: {{{cluster}}}}}]
users: [{{name: test, user: {{{user}}}}}]
"
    )
}

impl Case {
    pub(crate) fn new(name: &'static str, cluster: &str, user: &str) -> Self {
        Case {
            name,
            files: vec![(".kube/config", kubeconfig(cluster, user))],
            env: Vec::new(),
            flags: "",
            expected: Expected::Works,
            uses_proxy: false,
            plugin_runs: 0,
            is_in_pod: false,
        }
    }

    pub(crate) fn admin(name: &'static str) -> Self {
        Case::new(name, CLUSTER, ADMIN)
    }

    fn file(mut self, path: &'static str, content: &str) -> Self {
        self.files.push((path, content.into()));
        self
    }

    pub(crate) fn env(mut self, name: &'static str, value: &'static str) -> Self {
        self.env.push((name, value));
        self
    }

    fn flags(self, flags: &'static str) -> Self {
        Case { flags, ..self }
    }

    fn user(self, name: &'static str) -> Self {
        let expected = Expected::User(name);
        Case { expected, ..self }
    }

    fn fails(self, message: &'static str) -> Self {
        let expected = Expected::Fails(message);
        Case { expected, ..self }
    }

    pub(crate) fn proxied(mut self) -> Self {
        self.uses_proxy = true;
        self
    }

    pub(crate) fn in_pod(mut self) -> Self {
        self.is_in_pod = true;
        self.files.clear();
        self
    }
}

pub(crate) fn all() -> Vec<Case> {
    [
        proxies(),
        files(),
        identities(),
        credential_plugins(),
        flags(),
    ]
    .concat()
}

fn proxies() -> Vec<Case> {
    let behind = |name| Case::admin(name).env("HTTPS_PROXY", "http://$USERINFO@$HTTP");
    let by_address = |name| behind(name).flags("--server https://$IP:$PORT");
    let with_url = |name, url| Case::new(name, &format!("{CLUSTER}, proxy-url: '{url}'"), ADMIN);
    let variable = |name, value| Case::admin(name).env("https_proxy", value).proxied();
    vec![
        behind("HTTPS_PROXY").proxied(),
        variable("a proxy without a scheme", "$USERINFO@$HTTP"),
        variable("a proxy with TLS", "https://$USERINFO@$HTTPS"),
        variable("SOCKS5", "socks5://$USERINFO@$SOCKS"),
        variable("socks5h", "socks5h://$USERINFO@$SOCKS"),
        variable("a wrong password", "http://alice:hunter2@$HTTP").fails("through proxy"),
        variable("a wrong SOCKS password", "socks5://a:hunter2@$SOCKS").fails("through proxy"),
        Case::admin("a password that is not encoded")
            .env("HTTPS_PROXY", "http://localhost:1/hunter2@$HTTP")
            .fails("invalid HTTPS_PROXY"),
        Case::admin("variables for other schemes")
            .env("HTTP_PROXY", "http://$HTTP")
            .env("ALL_PROXY", "http://$HTTP"),
        behind("loopback is never proxied").flags("--server https://127.0.0.1:$API_PORT"),
        behind("NO_PROXY: name").env("NO_PROXY", "a.example, KUBERNETES.default.svc"),
        behind("NO_PROXY: parent domain").env("no_proxy", "svc"),
        behind("NO_PROXY: subdomains").env("NO_PROXY", "*.default.svc"),
        behind("NO_PROXY: port").env("NO_PROXY", ".svc:$PORT"),
        behind("NO_PROXY: everything").env("NO_PROXY", "a.example,*"),
        behind("NO_PROXY: near misses")
            .env(
                "NO_PROXY",
                ".kubernetes.default.svc,fault.svc,svc:1,$IP,10.0.0.0/8,127.0.0.1,,",
            )
            .proxied(),
        by_address("NO_PROXY: address").env("NO_PROXY", "$IP"),
        by_address("NO_PROXY: CIDR").env("NO_PROXY", "::1,10.96.0.0/12"),
        by_address("NO_PROXY: other addresses")
            .env("NO_PROXY", "10.97.0.0/16,$IP:1,.0.1")
            .proxied(),
        with_url("proxy-url ignores NO_PROXY", "http://$USERINFO@$HTTP")
            .env("NO_PROXY", "*")
            .proxied(),
        with_url("proxy-url wins", "socks5://$USERINFO@$SOCKS")
            .env("HTTPS_PROXY", "http://$HTTP")
            .proxied(),
        with_url("an unknown scheme", "ftp://a:hunter2@$HTTP").fails("invalid proxy-url"),
    ]
}

fn files() -> Vec<Case> {
    let admin = kubeconfig(CLUSTER, ADMIN);
    let list = |name, first: &str| {
        let case = Case::admin(name).file("first", first);
        case.env("KUBECONFIG", "missing::first:.kube/config")
    };
    let only = |name, text: &str| Case::admin(name).file(".kube/config", text);
    vec![
        Case::admin("the default file").env("KUBECONFIG", ""),
        list("missing and empty files in a list", ""),
        list(
            "an empty current-context",
            "current-context: \"\"\nclusters: null\nusers: null\n",
        ),
        list(
            "the first user wins",
            "users: [{name: test, user: {token: $NOBODY}}]",
        )
        .user(NOBODY),
        list(
            "a private key in the list",
            "-----BEGIN KEY-----\nhunter2\n",
        )
        .fails("first is not a valid kubeconfig"),
        Case::admin("--kubeconfig wins")
            .env("KUBECONFIG", "missing")
            .flags("--kubeconfig .kube/config"),
        Case::admin("a missing --kubeconfig")
            .flags("--kubeconfig missing")
            .fails("cannot read the kubeconfig missing"),
        Case::admin("no kubeconfig")
            .env("KUBECONFIG", "missing")
            .fails("no kubeconfig found at missing"),
        Case::admin("a pod").in_pod(),
        only(
            "Windows text",
            &format!("\u{feff}{}", admin.replace('\n', "\r\n")),
        ),
        only(
            "a repeated key",
            &format!("current-context: other\n{admin}"),
        ),
        only("a second document", &format!("{admin}---\nclusters: 7\n")),
        only(
            "an incomplete context",
            &admin.replace("contexts: [", "contexts: [{name: a, context: {}}, "),
        ),
        Case::new(
            "relative paths",
            "server: $SERVER, certificate-authority: ca",
            "tokenFile: ../token",
        )
        .file(".kube/ca", "$CA_PEM")
        .file("token", "$TOKEN\n"),
        Case::new(
            "base64 with line breaks, and empty fields",
            "server: $SERVER/, certificate-authority: '', certificate-authority-data: \"$CA_BASE64\"",
            &format!("{ADMIN}, token: '', as: '', exec: null"),
        ),
    ]
}

fn identities() -> Vec<Case> {
    let user = |name, user: &str| Case::new(name, CLUSTER, user);
    let cluster = |name, cluster: &str| Case::new(name, cluster, ADMIN);
    vec![
        user(
            "X.509 version 1",
            "client-certificate: $PKI/v1.crt, client-key: $PKI/v1.key",
        )
        .user("v1"),
        user(
            "the wrong key",
            "client-certificate: $PKI/admin.crt, client-key: $PKI/v1.key",
        )
        .fails("does not match the client certificate"),
        user("a rejected token", "token: hunter2").fails("Unauthorized"),
        user("tokenFile wins", "token: $TOKEN, tokenFile: token")
            .file(".kube/token", "$NOBODY")
            .user(NOBODY),
        user("impersonation", &format!("{ADMIN}, as: bob")).user("bob"),
        user("a removed provider", "auth-provider: {name: gcp}").fails("credential plugin"),
        cluster("an untrusted server", "server: $SERVER").fails("certificate"),
        cluster("the system's CAs", "server: $SERVER").env("SSL_CERT_FILE", "$PKI/ca.crt"),
        cluster(
            "no verification",
            "server: $SERVER, insecure-skip-tls-verify: true",
        ),
        cluster(
            "a pinned certificate",
            "server: $SERVER, certificate-authority: $PKI/apiserver.crt",
        ),
        cluster(
            "a pinned certificate for another name",
            "server: $SERVER, certificate-authority: $PKI/apiserver.crt, tls-server-name: other",
        )
        .fails("certificate"),
        cluster(
            "another pinned certificate",
            "server: $SERVER, certificate-authority: $PKI/admin.crt",
        )
        .fails("certificate"),
        cluster(
            "the wrong server name",
            &format!("{CLUSTER}, tls-server-name: other"),
        )
        .fails("certificate"),
    ]
}

fn credential_plugins() -> Vec<Case> {
    const EXEC: &str = "exec: {apiVersion: client.authentication.k8s.io/v1, command: ./login, \
        args: [hunter2], env: [{name: SECRET, value: hunter2}], interactiveMode: IfAvailable, \
        provideClusterInfo: true}";
    let script = |name, script: &str| {
        let case = Case::new(name, CLUSTER, EXEC);
        let mut case = case.file(
            ".kube/login",
            &format!("#!/bin/sh\necho >> runs\n{script}\n"),
        );
        case.plugin_runs = 1;
        case
    };
    let printing = |name, status: &str| {
        let head = r#""apiVersion": "client.authentication.k8s.io/v1", "kind": "ExecCredential""#;
        let text = format!(
            r#"test "$1 $SECRET" = "hunter2 hunter2" || exit
for field in '"interactive":false' '"server":"$SERVER"' '"certificate-authority-data":"LS0t'; do
    echo "$KUBERNETES_EXEC_INFO" | grep -qF "$field" || exit
done
printf %s '{{{head}, "status": {{{status}}}}}'"#
        );
        script(name, &text)
    };
    let missing = EXEC.replace("./login", "not-installed, installHint: ask IT");
    vec![
        printing("a plugin's token", r#""token": "$TOKEN""#),
        printing(
            "a token that expires",
            r#""token": "$TOKEN", "expirationTimestamp": "2999-01-01T00:00:00Z""#,
        ),
        printing(
            "a plugin's certificate",
            r#""clientCertificateData": $V1_CRT, "clientKeyData": $V1_KEY"#,
        )
        .user("v1"),
        printing("half a certificate", r#""clientKeyData": "hunter2""#)
            .fails("did not return a token or a certificate/key pair"),
        script(
            "a plugin that fails",
            "echo hunter2; echo log in first >&2; exit 3",
        )
        .fails("log in first"),
        script("a plugin that prints text", "echo hunter2")
            .fails("did not return a valid ExecCredential"),
        Case::new("a missing plugin", CLUSTER, &missing).fails("ask IT"),
        Case::new(
            "a certificate wins over a plugin",
            CLUSTER,
            &format!("{ADMIN}, {missing}"),
        ),
    ]
}

/// Only for the plugin, because kubectl would use the expired certificate for its single request.
pub(crate) fn renewal() -> Case {
    let script = r#"#!/bin/sh
status='"token": "$TOKEN"'
[ -e runs ] || status='"clientCertificateData": $V1_CRT, "clientKeyData": $V1_KEY,
    "expirationTimestamp": "2000-01-01T00:00:00Z"'
echo >> runs
printf '{"status": {%s}}' "$status"
"#;
    let case = Case::new("an expired credential", CLUSTER, "exec: {command: ./login}");
    let mut case = case.file(".kube/login", script);
    case.plugin_runs = 2;
    case
}

fn flags() -> Vec<Case> {
    let with = |flags| Case::admin(flags).flags(flags);
    let bare = |flags| with(flags).env("KUBECONFIG", "missing");
    let others = kubeconfig(CLUSTER, "token: $NOBODY").replace("test", "other");
    let several = |flags| {
        with(flags)
            .file("others", &others)
            .env("KUBECONFIG", ".kube/config:others")
    };
    vec![
        with("--as bob").user("bob"),
        with("--as bob --as-group a --as-group system:masters --as-uid 7 --as-user-extra a=b"),
        with("--as-group system:masters").fails("add --as"),
        with("--context= --kubeconfig= --request-timeout 30 --disable-compression --cache-dir c"),
        with("--context missing").fails("context \"missing\" not found"),
        with("--user missing").fails("user \"missing\" not found"),
        with("--proxy-url http://$USERINFO@$HTTP").proxied(),
        with("--tls-server-name other").fails("certificate"),
        several("--context other").user(NOBODY),
        several("--cluster other --user other").user(NOBODY),
        bare("-s $SERVER --token $TOKEN --insecure-skip-tls-verify"),
        bare(
            "--server $SERVER --certificate-authority $PKI/ca.crt \
             --client-certificate $PKI/admin.crt --client-key $PKI/admin.key",
        ),
    ]
}
