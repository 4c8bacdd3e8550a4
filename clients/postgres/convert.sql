-- Defines the routines that `highwater postgres` calls on a shard. They are not a public interface.
--
-- The command runs this script after highwater.sql and sequences.sql, in one transaction with
-- the search_path pg_catalog. It creates no table, so a publication FOR ALL TABLES publishes nothing new.
-- crates/shards/src/apply has the order of the steps, and the invariant that this order keeps.

----------------------------------------------------------------------------------------------------
-- The link to the cluster

-- Gives the schema and its objects to the current role. The application's role may have created them with
-- the stand-in or a restore, but the routines that read the token must belong to the foreign server's owner.
CREATE OR REPLACE FUNCTION highwater.take_ownership() RETURNS void
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    schema CONSTANT oid := 'highwater'::regnamespace;
    object text;
BEGIN
    FOR object IN
        SELECT name FROM (
            SELECT 'SCHEMA highwater', nspowner FROM pg_namespace WHERE oid = schema
            UNION ALL
            SELECT 'ROUTINE ' || oid::regprocedure, proowner FROM pg_proc WHERE pronamespace = schema
            UNION ALL
            SELECT CASE relkind WHEN 'S' THEN 'SEQUENCE ' ELSE 'TYPE ' END || oid::regclass, relowner
            FROM pg_class WHERE relnamespace = schema AND relkind IN ('S', 'c')
            UNION ALL
            SELECT 'DOMAIN ' || oid::regtype, typowner FROM pg_type WHERE typnamespace = schema AND typtype = 'd'
        ) AS objects (name, owner) WHERE owner <> quote_ident(current_user)::regrole
    LOOP
        EXECUTE format('ALTER %s OWNER TO CURRENT_USER', object);
    END LOOP;
END $$;

-- Creates the foreign server if it is missing, and sets these options. A null value removes an option.
CREATE OR REPLACE FUNCTION highwater.set_server(options jsonb) RETURNS void
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    change text;
BEGIN
    IF NOT EXISTS (SELECT FROM pg_foreign_server WHERE srvname = 'highwater') THEN
        IF NOT has_foreign_data_wrapper_privilege('dblink_fdw', 'USAGE') THEN
            RAISE insufficient_privilege USING MESSAGE = format('role %I may not use dblink_fdw', current_user),
                HINT = format('as its owner, run GRANT USAGE ON FOREIGN DATA WRAPPER dblink_fdw TO %I;', current_user);
        END IF;
        PERFORM highwater.take_ownership();
        CREATE SERVER highwater FOREIGN DATA WRAPPER dblink_fdw;
    END IF;
    FOR change IN
        SELECT CASE WHEN value IS NULL THEN format('DROP %I', key)
            WHEN option_value IS NULL THEN format('ADD %I %L', key, value)
            ELSE format('SET %I %L', key, value) END
        FROM jsonb_each_text(options)
        LEFT JOIN pg_options_to_table((SELECT srvoptions FROM pg_foreign_server WHERE srvname = 'highwater')) ON option_name = key
        WHERE value IS DISTINCT FROM option_value
    LOOP
        EXECUTE format('ALTER SERVER highwater OPTIONS (%s)', change);
    END LOOP;
END $$;

-- Keeps parameters and nested statements out of the log and the statistics until the end of the
-- transaction, as far as the role may.
CREATE OR REPLACE FUNCTION highwater.hide_parameters() RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    setting text[];
BEGIN
    FOREACH setting SLICE 1 IN ARRAY ARRAY[['log_parameter_max_length', '0'], ['log_parameter_max_length_on_error', '0'],
        ['pg_stat_statements.track', 'none'], ['auto_explain.log_min_duration', '-1']]
    LOOP
        BEGIN
            PERFORM set_config(setting[1], setting[2], true);
        EXCEPTION WHEN insufficient_privilege THEN
            NULL;
        END;
    END LOOP;
END $$;

-- Stores the token. DDL has no parameters, so only a function keeps it out of the client's statement.
CREATE OR REPLACE FUNCTION highwater.set_token(name text, secret text) RETURNS void
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
BEGIN
    DROP USER MAPPING IF EXISTS FOR PUBLIC SERVER highwater;
    EXECUTE format('CREATE USER MAPPING FOR PUBLIC SERVER highwater OPTIONS (user %L, password %L)', name, secret);
EXCEPTION WHEN OTHERS OR query_canceled THEN
    -- The original error's context has the statement.
    RAISE USING ERRCODE = SQLSTATE, MESSAGE = SQLERRM;
END $$;

-- Connects to a node, and returns the id of its cluster. Fails if the token may not lease from one of
-- these sequences, which need not exist. It takes no id.
CREATE OR REPLACE FUNCTION highwater.probe(address text, sequence_names text[]) RETURNS text
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    link CONSTANT text := 'highwater_probe';
    -- Waiting for a response costs more than reading it, so this many statements share one query.
    batch_size CONSTANT integer := 20;
    names text[];
    cluster text;
    ignored text;
BEGIN
    ignored := highwater.close_link(link);
    ignored := highwater.open_link(link, address);
    cluster := highwater.query_value(link, 'SHOW highwater_cluster_id');
    FOR batch_start IN 1..cardinality(sequence_names) BY batch_size LOOP
        names := sequence_names[batch_start : batch_start + batch_size - 1];
        -- No range has at least 1 and at most 0 ids.
        PERFORM highwater.await_response(link,
            string_agg(format('SELECT * FROM highwater_refill(%L, 1, 0, false)', highwater.quoted(name)), ';'),
            2 * highwater.response_timeout_ms()) FROM unnest(names) AS name;
        -- An empty result follows those of the statements. Unlike a blocking read, the loop obeys statement_timeout.
        FOR number IN 0..cardinality(names) LOOP
            WHILE highwater.is_busy(link) LOOP
                PERFORM pg_sleep(0.001);
            END LOOP;
            ignored := highwater.read_range(link);
        END LOOP;
    END LOOP;
    ignored := highwater.close_link(link);
    RETURN cluster;
EXCEPTION WHEN OTHERS OR query_canceled THEN
    ignored := highwater.close_link(link);
    RAISE;
END $$;

-- Probes the node at this position with the role and the token that refill the buffers. Shards have this
-- function in their records, and it runs with its owner's privileges, so `check` must compare it.
CREATE OR REPLACE FUNCTION highwater.probe_node(node integer, sequence_names text[], permit highwater.permit) RETURNS text
LANGUAGE plpgsql STRICT SECURITY DEFINER SET search_path FROM CURRENT AS $$
BEGIN
    RETURN highwater.probe(coalesce((highwater.node_addresses())[node + 1], 'highwater'), sequence_names);
END $$;

-- A role that monitors the server or reads all data may also test the link, although it may not lease.
-- A domain cannot be replaced, so this block replaces the constraints of both.
DO $$
DECLARE
    old record;
BEGIN
    IF to_regtype('highwater.inspector') IS NULL THEN
        CREATE DOMAIN highwater.inspector AS boolean;
    END IF;
    FOR old IN SELECT contypid::regtype AS domain, conname FROM pg_constraint
        WHERE contypid IN ('highwater.inspector'::regtype, 'highwater.permit'::regtype)
    LOOP
        EXECUTE format('ALTER DOMAIN %s DROP CONSTRAINT %I', old.domain, old.conname);
    END LOOP;
    ALTER DOMAIN highwater.permit ADD CHECK (has_server_privilege('highwater', 'USAGE'));
    ALTER DOMAIN highwater.inspector ADD CHECK (has_server_privilege('highwater', 'USAGE')
        OR pg_has_role('pg_monitor', 'USAGE') OR pg_has_role('pg_read_all_data', 'USAGE'));
END $$;

-- Probes a node as probe_node does, but also for a role that may not lease.
CREATE OR REPLACE FUNCTION highwater.inspect_node(node integer, sequence_names text[], permit highwater.inspector) RETURNS text
LANGUAGE plpgsql STRICT SECURITY DEFINER SET search_path FROM CURRENT AS $$
BEGIN
    RETURN highwater.probe(coalesce((highwater.node_addresses())[node + 1], 'highwater'), sequence_names);
END $$;

----------------------------------------------------------------------------------------------------
-- Roles

-- Grants the privileges for highwater.next_id to the roles that can insert into these tables.
CREATE OR REPLACE FUNCTION highwater.grant_privileges(tables regclass[], uses_dblink boolean) RETURNS void
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    role regrole;
    privilege text;
BEGIN
    IF EXISTS (SELECT FROM unnest(tables) AS relation WHERE has_any_column_privilege('public', relation, 'INSERT')) THEN
        GRANT USAGE ON FOREIGN SERVER highwater TO PUBLIC;
    END IF;
    -- Groups come first. Their members then need no grant, which would keep them from being dropped.
    FOR role IN SELECT r FROM highwater.inserting_roles(tables) AS r
        ORDER BY (SELECT count(*) FROM (SELECT DISTINCT roleid FROM pg_auth_members) AS groups
            WHERE roleid <> r AND pg_has_role(r, roleid, 'USAGE'))
    LOOP
        FOR privilege IN SELECT highwater.missing_privileges(role, uses_dblink) LOOP
            BEGIN
                EXECUTE format('GRANT %s TO %s', privilege, role);
            EXCEPTION WHEN insufficient_privilege THEN
                NULL; -- highwater.role_problems reports the statement.
            END;
        END LOOP;
    END LOOP;
END $$;

-- Runs a query as a role, and returns its error, if any. Does nothing if the session may not set the role.
CREATE OR REPLACE FUNCTION highwater.error_as(role regrole, query text) RETURNS text
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    has_role boolean := false;
    detail text;
BEGIN
    EXECUTE format('SET LOCAL ROLE %s', role);
    has_role := true;
    EXECUTE query;
    RAISE SQLSTATE 'HW000'; -- This restores the role.
EXCEPTION WHEN OTHERS THEN
    GET STACKED DIAGNOSTICS detail = PG_EXCEPTION_DETAIL;
    RETURN CASE WHEN has_role AND SQLSTATE <> 'HW000' THEN concat_ws(': ', SQLERRM, nullif(detail, '')) END;
END $$;

-- Returns the privileges that an insert needs on the sequences in the schema highwater.
CREATE OR REPLACE FUNCTION highwater.public_privileges() RETURNS TABLE (sequence regclass, privilege text)
LANGUAGE sql STABLE SET search_path FROM CURRENT AS $$
    SELECT oid::regclass, privilege FROM pg_class
    JOIN (VALUES ('^(last|stamp)_', 'SELECT'), ('^(counter_|ticket_|calls$)', 'USAGE'), ('^(last|logged)_id$', 'UPDATE'))
        AS needed (pattern, privilege) ON relname ~ pattern
    WHERE relnamespace = 'highwater'::regnamespace AND relkind = 'S'
$$;

-- Returns the reasons why roles that insert into these tables could not lease. It takes no id. The second
-- array has the sequence of each table, and is null if the sequences have buffers.
CREATE OR REPLACE FUNCTION highwater.role_problems(tables regclass[], unbuffered text[]) RETURNS TABLE (problem text, hint text)
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    role regrole;
    names text[];
BEGIN
    FOR role IN SELECT highwater.inserting_roles(tables) LOOP
        problem := format('role %s can insert, but may not lease ids', role);
        SELECT 'as the owner of each object, run ' || string_agg(format('GRANT %s TO %s;', privilege, role), ' ') INTO hint
        FROM (
            SELECT highwater.missing_privileges(role, unbuffered IS NOT NULL)
            UNION
            SELECT 'EXECUTE ON ALL ROUTINES IN SCHEMA highwater' FROM pg_proc
            WHERE pronamespace = 'highwater'::regnamespace AND proname !~ '^record_of_' AND NOT has_function_privilege(role, oid, 'EXECUTE')
            UNION
            SELECT privilege || ' ON ALL SEQUENCES IN SCHEMA highwater' FROM highwater.public_privileges()
            WHERE privilege <> 'UPDATE' AND NOT has_sequence_privilege(role, sequence, privilege)
            UNION
            SELECT 'UPDATE ON SEQUENCE ' || sequence FROM highwater.public_privileges()
            WHERE privilege = 'UPDATE' AND NOT has_sequence_privilege(role, sequence, privilege)
        ) AS missing (privilege);
        IF hint IS NOT NULL THEN
            RETURN NEXT;
        END IF;
    END LOOP;

    -- Without a buffer, each role connects with its own user mapping.
    FOR role, names IN
        SELECT r, array_agg(DISTINCT name)
        FROM unnest(tables, unbuffered) AS keys (relation, name), highwater.inserting_roles(ARRAY[relation]) AS r
        WHERE unbuffered IS NOT NULL AND has_server_privilege(r, 'highwater', 'USAGE') GROUP BY r
    LOOP
        problem := format('role %s cannot lease ids: ', role)
            || highwater.error_as(role, format('SELECT highwater.probe(%L, %L)', 'highwater', names));
        hint := 'correct its user mapping for the foreign server highwater';
        IF problem IS NOT NULL THEN
            RETURN NEXT;
        END IF;
    END LOOP;
END $$;

----------------------------------------------------------------------------------------------------
-- Buffers

-- Creates, changes or repairs buffers. Both objects have an entry for each sequence. See "Buffers" in highwater.sql.
CREATE OR REPLACE FUNCTION highwater.set_buffers(increments jsonb, settings jsonb) RETURNS void
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    buffer record;
BEGIN
    -- A concurrent call would lose one of the two settings. A relation's lock, unlike an advisory one, also
    -- makes this transaction see the other's function.
    COMMENT ON SEQUENCE highwater.discards IS NULL;
    FOR buffer IN SELECT key AS name, register, CASE register WHEN 'counter' THEN value::bigint ELSE 1 END AS increment
        FROM jsonb_each(increments), unnest('{counter, ticket, last, spare_first, spare_last, origin, stamp}'::text[]) AS register
    LOOP
        CALL highwater.create_register(buffer.name, buffer.register);
        CALL highwater.reset_options(highwater.register(buffer.name, buffer.register), -9223372036854775807, buffer.increment);
    END LOOP;
    EXECUTE format('CREATE OR REPLACE FUNCTION highwater.settings() RETURNS jsonb RETURN %L::jsonb',
        coalesce(highwater.settings(), '{}') || settings);
    -- This makes prepared statements look for the registers again.
    ALTER FUNCTION highwater.next_id(text) VOLATILE;
END $$;

-- Restores the options of a register. It takes a lock only if they differ.
CREATE OR REPLACE PROCEDURE highwater.reset_options(register regclass, min_value bigint, increment bigint)
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
BEGIN
    IF EXISTS (SELECT FROM pg_sequence
        WHERE seqrelid = register AND (seqmin > min_value OR seqmax < 9223372036854775807 OR seqincrement <> increment))
    THEN
        EXECUTE format('ALTER SEQUENCE %s AS bigint MINVALUE %s MAXVALUE 9223372036854775807 INCREMENT %s', register, min_value, increment);
    END IF;
END $$;

-- Sets the smallest reserves of these sequences. A null value restores the default.
CREATE OR REPLACE FUNCTION highwater.set_floors(changes jsonb) RETURNS void
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    floors CONSTANT jsonb := jsonb_strip_nulls(coalesce(highwater.floors(), '{}') || changes);
BEGIN
    IF floors IS DISTINCT FROM highwater.floors() THEN
        EXECUTE format('CREATE OR REPLACE FUNCTION highwater.floors() RETURNS jsonb RETURN %L::jsonb', floors);
    END IF;
END $$;

-- Restores the owners and privileges of all objects in the schema, which a dump may omit, and the options of
-- the registers that all buffers share.
CREATE OR REPLACE PROCEDURE highwater.restore_objects() LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    installer CONSTANT oid := (SELECT proowner FROM pg_proc WHERE oid = 'highwater.take_from_buffer'::regproc);
    server_owner CONSTANT regrole := (SELECT srvowner FROM pg_foreign_server WHERE srvname = 'highwater');
    object text;
    register regclass;
    privilege text;
BEGIN
    -- A role can read only its own user mapping, unless it owns the foreign server.
    IF NOT pg_has_role(installer, server_owner, 'USAGE') AND pg_has_role(server_owner, 'USAGE')
        AND NOT EXISTS (SELECT FROM pg_user_mappings WHERE (srvname, umuser) = ('highwater', installer))
    THEN
        EXECUTE format('ALTER FUNCTION highwater.take_from_buffer OWNER TO %s', server_owner);
    END IF;
    FOR object IN SELECT o.object FROM highwater.objects_of_other_roles() o WHERE pg_has_role(owner, 'USAGE') LOOP
        CALL highwater.match_owner(object);
    END LOOP;

    FOR register IN SELECT oid FROM pg_class
        WHERE relnamespace = 'highwater'::regnamespace AND relkind = 'S' AND relname ~ '^(calls|cause|discards|node|.*_id|.*_ms)$'
    LOOP
        CALL highwater.reset_options(register, (register IN ('highwater.calls', 'highwater.discards'))::integer, 1);
    END LOOP;

    FOR register, privilege IN SELECT * FROM highwater.public_privileges() p
        WHERE NOT has_sequence_privilege('public', p.sequence, p.privilege)
    LOOP
        EXECUTE format('GRANT %s ON SEQUENCE %s TO PUBLIC', privilege, register);
    END LOOP;
    IF EXISTS (SELECT FROM pg_sequence JOIN pg_class c ON c.oid = seqrelid AND relnamespace = 'highwater'::regnamespace
        WHERE NOT has_sequence_privilege('public', seqrelid, 'SELECT'))
    THEN
        GRANT SELECT ON ALL SEQUENCES IN SCHEMA highwater TO PUBLIC;
    END IF;
END $$;

----------------------------------------------------------------------------------------------------
-- Shards and copies

-- Returns two names of this database, at least one of which a shard keeps, and both of which change when
-- a dump is restored elsewhere. The first survives a restore in place, and the second pg_upgrade and RENAME.
CREATE OR REPLACE FUNCTION highwater.identities() RETURNS text[]
LANGUAGE sql SET search_path FROM CURRENT AS $$
    SELECT ARRAY[system_identifier || ' ' || datname, oid || '/' || 'highwater.calls'::regclass::oid]
    FROM pg_control_system(), pg_database WHERE datname = current_database()
$$;

-- Records that this database is a shard, so that `highwater postgres detach` refuses it.
CREATE OR REPLACE FUNCTION highwater.record_shard() RETURNS void
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
BEGIN
    EXECUTE format('CREATE OR REPLACE FUNCTION highwater.is_shard() RETURNS boolean RETURN highwater.identities() && %L::text[]',
        highwater.identities());
    CALL highwater.match_owner('ROUTINE highwater.is_shard()');
    GRANT EXECUTE ON FUNCTION highwater.is_shard TO PUBLIC;
END $$;
