package org.eclipse.jetty.security;

import org.eclipse.jetty.server.Request;

/** A stub for a server without authentication. */
public interface AuthenticationState {
    static AuthenticationState getAuthenticationState(Request request) {
        return null;
    }
}
