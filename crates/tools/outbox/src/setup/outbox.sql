-- Sets an outbox up for 'walser outbox relay'. A second run replaces the trigger, and keeps the rows that wait.
-- Without --keep-rows, each commit deletes its rows from the outbox. SQLAlchemy then needs expire_on_commit=False.
DO $walser_setup$
#variable_conflict use_variable
DECLARE
    keeps_rows CONSTANT boolean = {keeps_rows};
    takes_existing CONSTANT boolean = {takes_existing};

    caller_role CONSTANT pg_catalog.text = pg_catalog.current_setting('role');
    caller_path CONSTANT pg_catalog.text = pg_catalog.current_setting('search_path');
    caller_timeout CONSTANT pg_catalog.text = pg_catalog.current_setting('lock_timeout');

    own pg_catalog.regclass;
    own_role pg_catalog.regrole;
    -- The schema of the relay's objects, and their names. Those beside the outbox move there.
    home pg_catalog.text = {own_schema_text};
    queue pg_catalog.text;
    round pg_catalog.text;
    add_function pg_catalog.text;
    guard_function pg_catalog.text;
    queue_beside pg_catalog.text;
    round_beside pg_catalog.text;

    is_new boolean;
    had_trigger boolean;
    has_batches boolean;
    has_rows boolean;
    -- The roles that may insert into the outbox, a partition or some columns.
    writers pg_catalog.oid[];
    key_value pg_catalog.text;
    payload_value pg_catalog.text;
    copied_columns pg_catalog.text = 'id, topic, key, type, payload';
    copying pg_catalog.text;
    item record;
BEGIN
    PERFORM pg_catalog.set_config('search_path', 'pg_catalog, pg_temp', true);
    -- Programs wait while this waits for its lock.
    PERFORM set_config('lock_timeout', '5s', true);
    -- An older snapshot would miss the rows and tables that were committed meanwhile.
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        RAISE 'run this in a transaction with the isolation level READ COMMITTED';
    END IF;

    CREATE TABLE IF NOT EXISTS {outbox} (
        {id} uuid PRIMARY KEY DEFAULT gen_random_uuid(),
        {topic} varchar(255) NOT NULL,
        {key} varchar(255),{kind_definition}
        {payload} jsonb
    );
    LOCK TABLE {outbox};
    own = {outbox_text}::regclass;
    SELECT relowner INTO own_role FROM pg_class WHERE oid = own;
    had_trigger = EXISTS (SELECT FROM pg_trigger WHERE tgrelid = own AND tgname = 'walser');

    -- 1. The relay's tables get a schema of their own, so that migration tools leave them alone.
    IF to_regnamespace(home) IS NULL AND has_database_privilege(current_database(), 'CREATE') THEN
        EXECUTE concat('CREATE SCHEMA ', home, ' AUTHORIZATION ', own_role);
    END IF;
    -- All else belongs to the owner of the outbox.
    PERFORM set_config('role', pg_get_userbyid(own_role), true);
    IF to_regnamespace(home) IS NULL THEN
        RAISE NOTICE USING MESSAGE = concat('this role may not create the schema ', home, ', so the tables of the relay stay beside the outbox');
        home = {schema_text};
    ELSIF EXISTS (SELECT FROM pg_namespace WHERE oid = to_regnamespace(home) AND nspowner <> own_role) THEN
        RAISE USING MESSAGE = concat('the schema ', home, ' exists, and has another owner than the outbox; ',
            'if the outbox has a new owner, give it that schema, its tables and its functions with ALTER ... OWNER TO');
    ELSE
        -- A role that cannot use the schema of the outbox must not reach its rows here.
        FOR item IN SELECT grantee FROM pg_namespace, aclexplode(coalesce(nspacl, acldefault('n', nspowner)))
                WHERE oid = to_regnamespace({schema_text}) AND privilege_type = 'USAGE' LOOP
            EXECUTE concat('GRANT USAGE ON SCHEMA ', home, ' TO ', CASE item.grantee WHEN 0 THEN 'PUBLIC' ELSE item.grantee::regrole::text END);
        END LOOP;
    END IF;
    queue = concat(home, '.', {queue_text});
    round = concat(home, '.', {round_text});
    add_function = concat(home, '.', {add_text}, '()');
    guard_function = concat(home, '.', {guard_text}, '()');
    queue_beside = concat({schema_text}, '.', {queue_text});
    round_beside = concat({schema_text}, '.', {round_text});

    -- A table that moves keeps its rows, its grants and the batches under way.
    FOR item IN SELECT * FROM (VALUES (round_beside, round), (queue_beside, queue)) AS moves (beside, moved) LOOP
        IF to_regclass(item.moved) IS NULL AND EXISTS (SELECT FROM pg_class WHERE oid = to_regclass(item.beside) AND relowner = own_role) THEN
            EXECUTE concat('ALTER TABLE ', item.beside, ' SET SCHEMA ', home);
        END IF;
    END LOOP;
    is_new = to_regclass(queue) IS NULL;

    -- The rows that are not published yet. A held row has an error, or follows a held row of its key.
    EXECUTE concat('CREATE TABLE IF NOT EXISTS ', queue, ' (
        number bigint GENERATED ALWAYS AS IDENTITY,
        created timestamptz NOT NULL DEFAULT clock_timestamp(),
        id text,
        topic text,
        key text,
        type text,
        payload bytea,
        is_held boolean NOT NULL DEFAULT false,
        error text,
        PRIMARY KEY (is_held, number)
    ) WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 10000, vacuum_truncate = false)');
    -- The batches that the relay is sending.
    EXECUTE concat('CREATE TABLE IF NOT EXISTS ', round, ' (
        single boolean PRIMARY KEY DEFAULT true CHECK (single),
        version bigint NOT NULL DEFAULT 0,
        batches text
    )');
    IF EXISTS (SELECT FROM pg_class WHERE relowner <> own_role
            AND oid IN (to_regclass(queue), to_regclass(round), to_regclass(queue_beside), to_regclass(round_beside))) THEN
        RAISE 'a table of the relay exists, and has another owner than the outbox';
    END IF;
    EXECUTE concat('ALTER TABLE ', queue, ' ADD IF NOT EXISTS binary_key bytea');
    EXECUTE concat('CREATE INDEX IF NOT EXISTS ', {index_text}, ' ON ', queue, ' (left(key, 200), number) WHERE is_held');
    -- A working relay then looks at the tables anew.
    EXECUTE concat('INSERT INTO ', round, ' AS known DEFAULT VALUES ON CONFLICT (single) DO UPDATE SET version = known.version + 1');

    -- 2. Refuse a table whose rows the trigger would miss or spoil, or whose programs it would break.
    writers = ARRAY(SELECT DISTINCT grantee FROM pg_class JOIN pg_attribute ON attrelid = oid,
        LATERAL (SELECT * FROM aclexplode(relacl) UNION SELECT * FROM aclexplode(attacl)) rights
        WHERE privilege_type = 'INSERT' AND (oid = own OR oid IN (SELECT relid FROM pg_partition_tree(own))));
    IF EXISTS (SELECT FROM pg_inherits JOIN pg_class ON oid = inhparent WHERE oid = own AND relkind = 'r') THEN
        RAISE 'other tables inherit from the outbox, and their rows would be missed';
    END IF;
    IF EXISTS (SELECT FROM pg_class, unnest(writers) AS writer WHERE oid = own AND relrowsecurity
            AND writer NOT IN (SELECT oid FROM pg_roles WHERE rolbypassrls OR pg_has_role(oid, relowner, 'USAGE'))
            AND (is_new OR NOT has_table_privilege(writer, queue, 'INSERT'))) THEN
        RAISE 'row-level security limits a writer of the outbox; switch it on after init, and grant that role INSERT on the queue';
    END IF;
    IF NOT keeps_rows THEN
        SELECT EXISTS (SELECT FROM {outbox}) INTO has_rows;
        IF has_rows AND '{keeps_comment}' IN (obj_description(to_regclass(queue), 'pg_class'), obj_description(to_regclass(queue_beside), 'pg_class')) THEN
            RAISE 'the outbox keeps its published rows; give --keep-rows again, or empty it first';
        ELSIF EXISTS (SELECT FROM pg_constraint WHERE confrelid = own) THEN
            RAISE 'a foreign key refers to the outbox; give --keep-rows';
        ELSIF EXISTS (SELECT FROM pg_trigger WHERE tgrelid = own AND NOT tgisinternal AND tgtype & 8 <> 0) THEN
            RAISE 'the outbox has a trigger on DELETE; give --keep-rows';
        ELSIF EXISTS (SELECT FROM unnest(writers) AS writer
                WHERE NOT (has_table_privilege(writer, own, 'SELECT') AND has_table_privilege(writer, own, 'DELETE'))) THEN
            RAISE 'a role may insert into the outbox, but lacks SELECT or DELETE; grant those, or give --keep-rows';
        END IF;
    END IF;

    -- 3. Each column is published as the program has stored it. A domain counts as the type below it.
    key_value = concat({new_key}, '::text');
    payload_value = concat('convert_to(', {new_payload}, '::text, ''UTF8'')');
    FOR item IN
        WITH RECURSIVE used AS (
            SELECT part, attname, attgenerated, atttypid AS base FROM pg_attribute JOIN (VALUES
                ('id', {id_text}), ('topic', {topic_text}), ('key', {key_text}), ('type', {kind_text}), ('payload', {payload_text})
            ) AS named (part, name) ON attname = name WHERE attrelid = own
            UNION ALL SELECT part, attname, attgenerated, typbasetype FROM used JOIN pg_type ON oid = base WHERE typtype = 'd')
        SELECT part, attname, attgenerated, base::regtype, typcategory FROM used JOIN pg_type ON oid = base WHERE typtype <> 'd'
    LOOP
        IF item.attgenerated = 'v' THEN
            RAISE 'a trigger cannot read a virtual column';
        ELSIF item.part = 'payload' AND item.base = 'bytea'::regtype THEN
            payload_value = concat({new_payload}, '::bytea');
        ELSIF item.part = 'payload' AND item.base = 'oid'::regtype THEN
            payload_value = concat('lo_get(', {new_payload}, '::oid)');
        ELSIF item.part = 'key' AND item.base = 'bytea'::regtype THEN
            key_value = concat('chr(92) || ''x'' || encode(', {new_key}, '::bytea, ''hex'')');
            copied_columns = copied_columns || ', binary_key';
        -- The text of these is not the stored value, or depends on the session. An outbox that runs already goes on with that text.
        ELSIF NOT had_trigger AND item.base <> 'date'::regtype AND (item.base = ANY ('{{bytea, oid, money}}'::regtype[])
                OR item.typcategory NOT IN ('B', 'E', 'I', 'N', 'S', 'U', 'V')) THEN
            RAISE USING MESSAGE = concat('the column ', item.attname, ' has the type ', item.base, ', which cannot be the ', item.part,
                ' of a record; store it as text');
        END IF;
    END LOOP;
    copying = concat('INSERT INTO ', queue, ' (', copied_columns, ') SELECT ', concat_ws(', ',
        {new_id} || '::text', {new_topic} || '::text', key_value, {new_kind} || '::text', payload_value,
        CASE WHEN strpos(copied_columns, 'binary_key') > 0 THEN {new_key} || '::bytea' END));

    -- 4. Default privileges must not let a role read or publish. An older queue keeps the grants that people have made.
    FOR item IN SELECT DISTINCT oid::regclass AS granted, grantee FROM pg_class, aclexplode(relacl)
            WHERE is_new AND grantee <> relowner
                AND oid IN (queue::regclass, round::regclass, pg_get_serial_sequence(queue, 'number')::regclass) LOOP
        EXECUTE concat('REVOKE ALL ON ', item.granted, ' FROM ', CASE item.grantee WHEN 0 THEN 'PUBLIC' ELSE item.grantee::regrole::text END);
    END LOOP;
    FOR item IN SELECT CASE writer WHEN 0 THEN 'PUBLIC' ELSE writer::regrole::text END AS name FROM unnest(writers) AS writer LOOP
        EXECUTE concat('GRANT INSERT (', copied_columns, ') ON ', queue, ' TO ', item.name);
    END LOOP;

    -- Such a grant can outlast the right on the outbox, so each insert asks for that right. A person's grant on the whole queue counts too.
    EXECUTE concat('CREATE OR REPLACE FUNCTION ', guard_function, ' RETURNS trigger LANGUAGE plpgsql
        SET search_path = pg_catalog, pg_temp AS ', quote_literal($walser$
BEGIN
    IF NOT has_table_privilege(TG_RELID, 'INSERT') AND NOT EXISTS (
            WITH RECURSIVE tree (relid) AS (SELECT to_regclass({outbox_text})::oid
                UNION SELECT inhrelid FROM pg_inherits JOIN tree ON inhparent = relid JOIN pg_class ON oid = inhrelid WHERE relispartition)
            SELECT FROM tree WHERE pg_trigger_depth() > 1 AND has_any_column_privilege(relid, 'INSERT') AND NOT row_security_active(relid)) THEN
        RAISE insufficient_privilege USING MESSAGE = 'this role may not publish: it needs INSERT on the outbox without row-level security, or on the whole queue';
    END IF;
    RETURN NULL;
END$walser$));

    -- 5. The trigger runs at the commit, so the numbers follow the order in which transactions got their locks.
    EXECUTE concat('CREATE OR REPLACE FUNCTION ', add_function, ' RETURNS trigger LANGUAGE plpgsql
        SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off SET DateStyle = ISO AS ',
        quote_literal(concat('BEGIN ', copying, ';', CASE WHEN NOT keeps_rows THEN $walser$
{deletion}
$walser$ END, ' RETURN NULL; END')));
    -- A function that is replaced keeps its owner, who could change it again.
    IF EXISTS (SELECT FROM pg_proc, unnest(ARRAY[home, {schema_text}]) AS place, unnest(ARRAY[{add_text}, {guard_text}]) AS name
            WHERE oid = to_regprocedure(concat(place, '.', name, '()')) AND proowner <> own_role) THEN
        RAISE 'a function of the relay exists, and has another owner than the outbox';
    END IF;

    EXECUTE concat('CREATE OR REPLACE TRIGGER walser BEFORE INSERT ON ', queue, $walser$
        WHEN (NOT coalesce(pg_trigger_depth() > 0 AND has_any_column_privilege(to_regclass({outbox_text}), 'INSERT')
            AND NOT row_security_active(to_regclass({outbox_text})), false))
        EXECUTE FUNCTION $walser$, guard_function);
    EXECUTE concat('ALTER TABLE ', queue, ' ENABLE ALWAYS TRIGGER walser');

    -- The first test is always true. It makes PostgreSQL refuse to drop these tables and columns, which would break the commits.
    -- The second leaves out the rows that a logical subscriber gets from its publisher.
    DROP TRIGGER IF EXISTS walser ON {outbox};
    EXECUTE concat($walser$CREATE CONSTRAINT TRIGGER walser AFTER INSERT ON {outbox} DEFERRABLE INITIALLY DEFERRED FOR EACH ROW
        WHEN (num_nulls({new_columns}, $walser$, quote_literal(queue), '::regclass, ', quote_literal(round), $walser$::regclass) >= 0
            AND (current_setting('session_replication_role') <> 'replica' OR current_query() IS NOT NULL OR pg_trigger_depth() > 0))
        EXECUTE FUNCTION $walser$, add_function);
    ALTER TABLE {outbox} ENABLE ALWAYS TRIGGER walser;
    EXECUTE concat('COMMENT ON TABLE ', queue, ' IS ', quote_literal('{comment}'));

    -- 6. The SQL of release 0.4 may have run after a move. The rows of its second queue follow those of the first.
    IF to_regclass(queue_beside) <> to_regclass(queue) THEN
        IF to_regclass(round_beside) IS NOT NULL THEN
            EXECUTE concat('LOCK TABLE ', round_beside);
            EXECUTE concat('SELECT batches <> ''[]'' FROM ', round_beside) INTO has_batches;
        END IF;
        IF has_batches THEN
            RAISE USING MESSAGE = concat(round_beside, ' has batches under way; let a relay of release 0.4 finish them first');
        END IF;
        EXECUTE concat('ALTER TABLE ', queue_beside, ' ADD IF NOT EXISTS binary_key bytea');
        EXECUTE concat('INSERT INTO ', queue, ' (created, id, topic, key, type, payload, is_held, error, binary_key)
            SELECT created, id, topic, key, type, payload, is_held, error, binary_key FROM ', queue_beside, ' ORDER BY number');
        EXECUTE concat('DROP TABLE IF EXISTS ', queue_beside, ', ', round_beside);
    END IF;
    IF home <> {schema_text} THEN
        EXECUTE concat('DROP FUNCTION IF EXISTS ', {schema_text}, '.', {add_text}, '(), ', {schema_text}, '.', {guard_text}, '()');
    END IF;

    -- 7. What the trigger cannot do fails here, and not at a program's commit.
    IF NOT keeps_rows THEN
        EXECUTE $walser$EXPLAIN DELETE FROM {outbox} WHERE ctid = '(0,0)' AND {id} = {id}$walser$;
    END IF;
    EXECUTE concat(copying, ' FROM ', own, ' AS NEW WHERE ', takes_existing::text);
    IF takes_existing THEN
        DELETE FROM {outbox};
    END IF;

    -- The rest of a migration runs with its own settings.
    PERFORM set_config('role', caller_role, true);
    PERFORM set_config('lock_timeout', caller_timeout, true);
    PERFORM set_config('search_path', caller_path, true);
END $walser_setup$;
