"""The tokens that the brokers of the table accept."""
import base64
import hmac
import json
from urllib.parse import quote_plus

from client import Login

SIGNING_KEY = b"the signing key of the table of rules"
AUDIENCE = "rules"


def encode(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def json_web_key() -> str:
    return json.dumps({"kty": "oct", "k": encode(SIGNING_KEY), "alg": "HS256"})


def json_web_token(login: Login, expiry: int) -> str:
    scopes = [f"{AUDIENCE}.{permission}:{login.vhost}/*/*" for permission in ("configure", "read", "write")]
    claims = {"sub": login.user, "aud": AUDIENCE, "exp": expiry, "scope": scopes}
    signed = ".".join(encode(json.dumps(part).encode()) for part in ({"alg": "HS256"}, claims))
    return f"{signed}.{encode(hmac.digest(SIGNING_KEY, signed.encode(), 'sha256'))}"


def shared_access_signature(login: Login, expiry: int) -> str:
    resource = quote_plus("sb://127.0.0.1/")
    digest = hmac.digest(login.secret.encode(), f"{resource}\n{expiry}".encode(), "sha256")
    return f"SharedAccessSignature sr={resource}&sig={quote_plus(base64.b64encode(digest))}&se={expiry}&skn={login.user}"
