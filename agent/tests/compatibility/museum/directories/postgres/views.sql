SET statement_timeout = 0;
SET lock_timeout = 0;
SET idle_in_transaction_session_timeout = 0;
SET client_encoding = 'UTF8';
SET standard_conforming_strings = on;
SELECT pg_catalog.set_config('search_path', '', false);
SET check_function_bodies = false;
SET xmloption = content;
SET client_min_messages = warning;
SET row_security = off;
SET default_tablespace = '';
SET default_table_access_method = heap;
CREATE TABLE public.orders (
    "offset" bigint NOT NULL,
    "time" timestamp with time zone NOT NULL,
    stream text NOT NULL,
    key text,
    type text,
    headers jsonb NOT NULL,
    value jsonb,
    value_bytes bytea
);
CREATE TABLE public.quorate_views (
    name text NOT NULL,
    log_id text NOT NULL,
    stream text,
    next_offset bigint NOT NULL,
    number bigint NOT NULL,
    token bigint NOT NULL,
    build bigint NOT NULL,
    objects text NOT NULL
);
CREATE TABLE public.visits (
    shard integer NOT NULL,
    "offset" bigint NOT NULL,
    "time" timestamp with time zone NOT NULL,
    stream text NOT NULL,
    key text,
    type text,
    headers jsonb NOT NULL,
    value jsonb,
    value_bytes bytea
);
INSERT INTO public.orders VALUES (0, '2027-01-09 18:25:31.12155+00', 'orders', 'alice', 'paid', '{"a": "1"}', '{"total": 42.5}', NULL);
INSERT INTO public.orders VALUES (1, '2027-01-09 18:25:31.48812+00', 'orders', NULL, NULL, '{}', NULL, '\x74776f');
INSERT INTO public.orders VALUES (2, '2027-01-09 18:25:31.48812+00', 'orders', NULL, NULL, '{}', NULL, '\x66fc6e66');
INSERT INTO public.quorate_views VALUES ('orders', '87c8e0658d8474f37e3e9b13a4e2039b', 'orders', 3, 3, 1799519132632182, 7761675726813787692, '[{"kind":"TABLE","name":"orders"}]');
INSERT INTO public.quorate_views VALUES ('visits', 'topic:visits', NULL, 0, 0, 0, 13307214001248534, '[{"kind":"TABLE","name":"visits"}]');
INSERT INTO public.quorate_views VALUES ('visits/1', '77243e8b06b84f6d8bb44c711255f346', NULL, 1, 0, 1799519133848684, 13307214001248534, '[]');
INSERT INTO public.quorate_views VALUES ('visits/2', 'fe3818855c439a70f79d6fbf434766f3', NULL, 3, 0, 1799519133855284, 13307214001248534, '[]');
INSERT INTO public.visits VALUES (1, 0, '2027-01-09 18:25:32.065921+00', 'default', 'k3', NULL, '{}', '3', NULL);
INSERT INTO public.visits VALUES (2, 0, '2027-01-09 18:25:32.065921+00', 'default', 'k1', NULL, '{}', '1', NULL);
INSERT INTO public.visits VALUES (2, 1, '2027-01-09 18:25:32.065921+00', 'default', 'k2', NULL, '{}', '2', NULL);
INSERT INTO public.visits VALUES (2, 2, '2027-01-09 18:25:32.065921+00', 'default', 'k4', NULL, '{}', '4', NULL);
ALTER TABLE ONLY public.orders
    ADD CONSTRAINT orders_pkey PRIMARY KEY ("offset");
ALTER TABLE ONLY public.quorate_views
    ADD CONSTRAINT quorate_views_pkey PRIMARY KEY (name);
ALTER TABLE ONLY public.visits
    ADD CONSTRAINT visits_pkey PRIMARY KEY (shard, "offset");
