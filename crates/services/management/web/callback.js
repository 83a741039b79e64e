// The pages at which an identity provider or a portal delivers the user. They pass what they
// received to the UI, and replace themselves so that it stays out of the browser's history.

import { keepResponse } from "./sign-on.js";
import { ROOT, storeTokens } from "./tokens.js";

const token = document.querySelector("meta[name=access-token]")?.content;
if (token) storeTokens({ access_token: token });
else if (location.pathname.endsWith("/login-callback.html")) keepResponse(location.search);
location.replace(ROOT);
