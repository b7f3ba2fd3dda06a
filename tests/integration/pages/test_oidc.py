"""Sign-in by OpenID Connect: the protocol, roles, sessions and settings."""

import base64
import hashlib
import re
import subprocess
import sys
from urllib.parse import parse_qs, urlsplit

import flask
import pytest
from support.browsing import HOSTILE, token
from support.openid_provider import DEVELOPER, IGNORE_DEPRECATIONS, Provider, age_session, role, serving
from support.ports import free_port
from support.stores import ROOT

from web.access import auth
from web.oidc import config, people

pytestmark = IGNORE_DEPRECATIONS


@pytest.fixture(scope="module")
def running_provider():
    with Provider("http://localhost") as provider:
        yield provider


@pytest.fixture
def provider(running_provider, configure):
    configure(**running_provider.settings)
    running_provider.changes.clear()
    running_provider.set_claims()
    return running_provider


@pytest.fixture
def sign_in(provider, anonymous):
    return lambda **query: anonymous.get(provider.authorize(begin(anonymous, **query)))


def begin(browser, **query):
    return browser.get("/sign-in/oidc", query_string=query).location


def renew(provider, browser):
    return browser.get(provider.call("GET", begin(browser, prompt="none").removeprefix(provider.url)).location)


@pytest.mark.parametrize(
    ("claims", "expected"),
    [
        ({}, "editor"),
        ({"groups": "staff"}, "viewer"),
        ({"groups": ["Staff", {}, "email:ops@example.com"]}, None),
        ({"groups": [*(f"group-{n}" for n in range(500)), "staff"]}, "viewer"),
        ({"email": "OPS@example.com"}, "admin"),
        ({"email": "ops@example.com", "email_verified": "true"}, "admin"),
        *(({"email": "ops@example.com", "email_verified": no, "groups": []}, None) for no in (False, "false", None)),
    ],
)
def test_groups_and_verified_addresses_give_the_highest_role(provider, sign_in, anonymous, claims, expected):
    provider.set_claims(**claims)
    assert sign_in().status_code == (303 if expected else 403)
    assert role(anonymous) == expected


@pytest.mark.parametrize("claims", [{"realm.roles": ["staff"]}, {"realm": {"roles": ["staff"]}}])
def test_the_groups_claim_is_a_name_or_a_path(provider, configure, claims):
    configure(PUNCTUAL_OIDC_GROUPS_CLAIM="realm.roles")
    assert people.from_claims(DEVELOPER | claims | {"sub": "1"}).role == "viewer"


@pytest.mark.parametrize(("subject", "expected"), [("developer", "viewer"), ("another", None)])
def test_userinfo_adds_groups_but_verifies_no_other_address(provider, sign_in, anonymous, subject, expected):
    provider.call("PUT", "/users/developer", json={"email": "ops@example.com"})
    provider.changes["/userinfo"] = lambda _: DEVELOPER | {"sub": subject, "groups": ["staff"]}
    sign_in()
    assert role(anonymous) == expected


@pytest.mark.parametrize(("claims", "status"), [({"groups": ["staff"]}, 303), ({}, 503)])
def test_a_failing_userinfo_blocks_only_people_whose_token_grants_no_role(provider, sign_in, caplog, claims, status):
    provider.call("PUT", "/users/developer", json={"name": "Developer"} | claims)
    provider.changes["/userinfo"] = lambda _: flask.Response(status=503)
    assert sign_in().status_code == status
    assert "UserInfo endpoint failed" in caplog.text
    assert "PUNCTUAL_OIDC_ISSUER" not in caplog.text


def test_a_provider_without_a_signing_key_is_explained_in_the_log(provider, sign_in, caplog):
    provider.changes["/jwks"] = lambda _: {}
    assert sign_in().status_code == 401
    assert "publishes no signing key" in caplog.text


@pytest.mark.parametrize(("exempt", "uses_proxy"), [("", True), ("127.0.0.1", False)])
def test_an_unreachable_provider_is_called_through_the_proxy(provider, anonymous, configure, exempt, uses_proxy):
    tunnels = []

    def refuse(environ, respond):
        tunnels.append(environ["REQUEST_METHOD"])
        respond("403 Forbidden", [])
        return []

    with serving(refuse) as port:
        configure(PUNCTUAL_OIDC_ISSUER=f"https://127.0.0.1:{free_port()}", PUNCTUAL_HTTP_NO_PROXY=exempt)
        configure(PUNCTUAL_HTTP_PROXY=f"http://127.0.0.1:{port}")
        assert anonymous.get("/sign-in/oidc").status_code == 503
    assert ("CONNECT" in tunnels) == uses_proxy


def test_a_provider_that_web_reaches_by_itself_needs_no_proxy(provider, anonymous, configure, tmp_path, monkeypatch):
    certificate, key = tmp_path / "provider.crt", tmp_path / "provider.key"
    command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=provider -addext"
    files = ["-out", certificate, "-keyout", key]
    subprocess.run([*command.split(), "subjectAltName=IP:127.0.0.1", *files], check=True, capture_output=True)
    monkeypatch.setenv("REQUESTS_CA_BUNDLE", str(certificate))
    with serving(provider.app, ssl_context=(certificate, key)) as port:
        issuer = f"https://127.0.0.1:{port}"
        configure(PUNCTUAL_OIDC_ISSUER=issuer, PUNCTUAL_HTTP_PROXY=f"http://127.0.0.1:{free_port()}")
        assert anonymous.get("/sign-in/oidc").headers.get("Location", "").startswith(issuer)


def test_too_many_groups_are_logged_and_a_name_stays_text(provider, sign_in, caplog):
    provider.call("PUT", "/users/developer", json={"name": HOSTILE, "_claim_names": {"groups": "src1"}})
    assert "&lt;/pre&gt; (developer) has no role" in sign_in().text
    assert "too many groups" in caplog.text


def test_a_code_is_redeemed_once_and_with_its_pkce_verifier(provider, anonymous):
    address = begin(anonymous)
    callback = provider.authorize(address)
    assert [anonymous.get(callback).status_code for _ in range(2)] == [303, 401]
    digest = hashlib.sha256(provider.forms["/oauth2/token"]["code_verifier"].encode()).digest()
    query = parse_qs(urlsplit(address).query)
    assert query["code_challenge"] == [base64.urlsafe_b64encode(digest).decode().rstrip("=")]
    assert query["code_challenge_method"] == ["S256"]
    assert role(anonymous) == "editor"
    assert anonymous.get("/api/v1/tasks").status_code == 401


def test_a_token_with_another_nonce_is_rejected(provider, anonymous):
    assert anonymous.get(provider.authorize(begin(anonymous).replace("nonce=", "nonce=x"))).status_code == 401


def _unsigned(body):
    return body | {"id_token": f"eyJhbGciOiJub25lIn0.{body['id_token'].split('.')[1]}."}


@pytest.mark.parametrize(
    ("path", "change"),
    [
        ("/oauth2/token", _unsigned),
        ("/oauth2/token", lambda body: body | {"id_token": body["id_token"][:-20] + "A" * 20}),
        ("/oauth2/token", lambda body: {"access_token": body["access_token"]}),
        ("/jwks", lambda _: {}),
        (config.DISCOVERY_PATH, lambda body: body | {"issuer": body["issuer"] + "/other"}),
        (config.DISCOVERY_PATH, lambda _: []),
    ],
)
def test_an_invalid_response_of_the_provider_signs_nobody_in(provider, anonymous, path, change):
    callback = provider.authorize(begin(anonymous))
    provider.changes[path] = change
    assert anonymous.get(callback).status_code == 401
    assert role(anonymous) is None


def test_a_wrong_secret_from_a_file_is_reported_but_never_shown(provider, sign_in, configure, tmp_path, caplog):
    (tmp_path / "secret").write_text("outdated-value\n")
    configure(PUNCTUAL_OIDC_CLIENT_SECRET="", PUNCTUAL_OIDC_CLIENT_SECRET_FILE=tmp_path / "secret")
    provider.changes["/oauth2/token"] = lambda body: body | {"error_description": "outdated-value is wrong"}
    caplog.set_level("DEBUG")
    assert "outdated-value" not in sign_in().text + caplog.text
    assert "invalid_client: *** is wrong" in caplog.text


@pytest.mark.parametrize("back", ["//example.com", "https://example.com", "/\\example.com", "/" + "x" * 2_000], ids=len)
def test_a_sign_in_returns_only_to_our_pages(sign_in, back):
    assert sign_in(back=back).location == "/"


def test_two_tabs_finish_their_sign_ins_at_another_web_process(provider, anonymous, app_with):
    callbacks = {back: provider.authorize(begin(anonymous, back=back)) for back in ("/runs?state=failed", "/tasks")}
    anonymous.application = app_with()
    assert [anonymous.get(callback).location for callback in callbacks.values()] == list(callbacks)


def test_abandoned_sign_ins_do_not_fill_the_cookie_header(sign_in, anonymous):
    for _ in range(25):
        begin(anonymous)
    answer = sign_in()
    assert answer.status_code == 303
    assert len(answer.request.headers["Cookie"]) < 4_200


def test_behind_a_proxy_the_callback_is_the_public_url(provider, app_with):
    public_url = "https://example.com/punctual"
    browser = app_with(PUNCTUAL_PUBLIC_URL=public_url, PUNCTUAL_TRUSTED_PROXIES=1).test_client()
    proxy = {"base_url": "http://localhost/punctual", "headers": {"X-Forwarded-Proto": "https"}}
    assert browser.get("/runs", **proxy).location == "/punctual/sign-in?back=/punctual/runs"
    assert f'"{public_url}/sign-in/oidc?back=/punctual/"' in browser.get("/sign-in", **proxy).text
    answer = browser.get("/sign-in/oidc", **proxy)
    assert parse_qs(urlsplit(answer.location).query)["redirect_uri"] == [f"{public_url}/sign-in/oidc/callback"]
    assert "Secure; HttpOnly" in answer.headers["Set-Cookie"]


def test_a_renewal_updates_the_role_and_keeps_forms_valid(provider, sign_in, anonymous):
    sign_in()
    form = {"csrf_token": token(anonymous.get("/limits").text), "name": "deploy", "role": "viewer"}
    assert anonymous.post("/keys", data=form).status_code == 403
    age_session(anonymous, 16)
    assert role(anonymous) is None
    provider.set_claims(email="ops@example.com")
    renew(provider, anonymous)
    anonymous.post("/keys", data=form)
    assert ">ops@example.com</a>" in anonymous.get("/audit").text


@pytest.mark.parametrize(("account", "minutes"), [(None, 16), ("another", 16), ("developer", 12 * 60)])
def test_only_the_same_account_is_renewed_and_only_for_12_hours(provider, sign_in, anonymous, account, minutes):
    sign_in()
    provider.set_claims("another")
    provider.signed_in = account
    age_session(anonymous, minutes)
    assert renew(provider, anonymous).status_code == 401
    assert "Your API key" in anonymous.get("/limits", follow_redirects=True).text


@pytest.mark.parametrize("account", [None, "another"])
def test_a_failed_early_renewal_leaves_the_session_its_remaining_time(provider, sign_in, anonymous, account):
    sign_in()
    provider.set_claims("another", groups=[])
    provider.signed_in = account
    age_session(anonymous, 8)
    assert renew(provider, anonymous).location == "/"
    assert role(anonymous) == "editor"
    age_session(anonymous, 8)
    assert role(anonymous) is None


@pytest.mark.parametrize(("is_verified", "hint"), [(True, "developer@example.com"), (None, "dev@corp.example")])
def test_a_renewal_names_the_account_even_without_a_verified_address(provider, sign_in, anonymous, is_verified, hint):
    provider.set_claims(email_verified=is_verified, preferred_username="dev@corp.example")
    sign_in()
    assert parse_qs(urlsplit(begin(anonymous, prompt="none")).query)["login_hint"] == [hint]


def test_an_expired_session_holds_only_its_own_forms_and_saves_nothing_yet(sign_in, anonymous, client, task):
    sign_in()
    own_token = token(anonymous.get("/limits").text)
    age_session(anonymous, 60)
    address, form = f"/tasks/{task['id']}/edit", {"name": HOSTILE, "save": "yes"}
    held = anonymous.post(address, data=form | {"csrf_token": own_token})
    assert ("data-hold" in held.text, HOSTILE in held.text, held.cache_control.no_store) == (True, False, True)
    assert anonymous.post(address, data=form | {"csrf_token": "forged"}).location.startswith("/sign-in?")
    assert client.get(f"/api/v1/tasks/{task['id']}").json["name"] == task["name"]


@pytest.mark.parametrize("has_nonce", [True, False], ids=["present cookie", "cookie of the last release"])
def test_signing_out_ends_a_copy_from_before_a_renewal(app, provider, sign_in, anonymous, has_nonce):
    sign_in()
    if not has_nonce:
        with anonymous.session_transaction() as session:
            del session["nonce"]
    copy = app.test_client()
    copy.set_cookie("punctual", cookie := anonymous.get_cookie("punctual").value)
    assert (role(copy), renew(provider, anonymous).status_code) == ("editor", 303)
    anonymous.post("/sign-out", data={"csrf_token": token(anonymous.get("/limits").text)})
    assert role(copy) is None
    copy.set_cookie("punctual", cookie)
    assert renew(provider, copy).status_code == 401
    sign_in()
    assert role(anonymous) == "editor"


def test_signing_out_of_an_expired_session_prevents_its_renewal(provider, sign_in, anonymous):
    sign_in()
    form = {"csrf_token": token(anonymous.get("/limits").text)}
    age_session(anonymous, 16)
    anonymous.post("/sign-out", data=form)
    assert renew(provider, anonymous).status_code == 401


@pytest.mark.parametrize("change", [{"PUNCTUAL_OIDC_ROLES": "admin=group:others"}, {"PUNCTUAL_OIDC_ISSUER": ""}])
def test_a_removed_rule_ends_sessions_and_calendars_at_once(sign_in, anonymous, configure, task, change):
    sign_in()
    calendar = re.search(r'/calendar/[^"]+', anonymous.get(f"/tasks/{task['id']}").text)[0]
    assert anonymous.get(calendar).status_code == 200
    configure(**change)
    assert (role(anonymous), anonymous.get(calendar).status_code) == (None, 404)


@pytest.mark.parametrize(
    ("name", "value", "message"),
    [
        *((name, "", f"also requires {name}") for name in (*config.PROVIDER_SETTINGS, "PUNCTUAL_PUBLIC_URL")),
        ("PUNCTUAL_OIDC_ISSUER", "http://localhost.example.com", "Only localhost"),
        ("PUNCTUAL_OIDC_ISSUER", f"https://example.com{config.DISCOVERY_PATH}", "without /.well-known"),
        *(("PUNCTUAL_OIDC_ROLES", rule, "ROLE=group") for rule in ("admin=ops", "boss=group:a", "admin=email:*@a.b")),
    ],
)
def test_web_does_not_start_with_wrong_sign_in_settings(provider, configure, name, value, message):
    configure(**{name: value})
    with pytest.raises(SystemExit, match=message):
        auth.require_secrets()


@pytest.mark.slow
def test_without_the_settings_authlib_is_not_imported(database):
    program = """
import sys, web.main
browser = web.main.app.test_client()
assert "single sign-on" not in browser.get("/sign-in").text
assert browser.get("/sign-in/oidc").status_code == browser.get("/sign-in/oidc/callback").status_code == 404
assert not sys.modules.keys() & {"authlib", "joserfc", "cryptography.hazmat"}
"""
    result = subprocess.run([sys.executable, "-c", program], cwd=ROOT, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr
