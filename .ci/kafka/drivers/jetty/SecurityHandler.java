package org.eclipse.jetty.security;

import org.eclipse.jetty.server.Handler;

/** A stub that Jetty's servlet context loads, and never instantiates. */
public abstract class SecurityHandler extends Handler.Wrapper {}
