-- Run this in one transaction, as psql -1 does.
SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
SET LOCAL search_path = pg_catalog, pg_temp;
-- Programs wait while this waits for its lock.
SET LOCAL lock_timeout = '5s';
CREATE TABLE IF NOT EXISTS "public"."outbox" (
    "id" uuid PRIMARY KEY DEFAULT gen_random_uuid(),
    "aggregatetype" varchar(255) NOT NULL,
    "aggregateid" varchar(255),
    "type" varchar(255) NOT NULL,
    "payload" jsonb
);
LOCK TABLE "public"."outbox";

DO $walser$ #variable_conflict use_variable
DECLARE own regclass = $walser_text$"public"."outbox"$walser_text$; BEGIN
    -- All else belongs to the owner of the outbox.
    PERFORM set_config('role', pg_get_userbyid(relowner), true) FROM pg_class WHERE oid = own;
    IF EXISTS (SELECT FROM pg_inherits JOIN pg_class ON oid = inhparent WHERE oid = own AND relkind = 'r') THEN
        RAISE 'other tables inherit from the outbox, and their rows would be missed';
    END IF;
    IF EXISTS (SELECT FROM pg_attribute WHERE attrelid = own AND attgenerated = 'v' AND attname IN ($walser_text$id$walser_text$, $walser_text$aggregatetype$walser_text$, $walser_text$aggregateid$walser_text$, $walser_text$type$walser_text$, $walser_text$payload$walser_text$)) THEN
        RAISE 'a trigger cannot read a virtual column';
    END IF;
    IF EXISTS (SELECT FROM pg_class, (SELECT DISTINCT grantee FROM pg_class JOIN pg_attribute ON attrelid = oid,
            LATERAL (SELECT * FROM aclexplode(relacl) UNION SELECT * FROM aclexplode(attacl)) rights
            WHERE privilege_type = 'INSERT' AND (oid = $walser_text$"public"."outbox"$walser_text$::regclass OR oid IN (SELECT relid FROM pg_partition_tree($walser_text$"public"."outbox"$walser_text$::regclass)))) writers WHERE oid = own AND relrowsecurity
        AND grantee NOT IN (SELECT oid FROM pg_roles WHERE rolbypassrls OR pg_has_role(oid, relowner, 'USAGE'))
        AND has_table_privilege(grantee, to_regclass($walser_text$"public"."outbox_walser"$walser_text$), 'INSERT') IS NOT true) THEN
        RAISE 'row-level security limits a writer of the outbox; switch it on after init, and grant that role INSERT on the queue';
    END IF;
    IF EXISTS (SELECT FROM "public"."outbox" WHERE obj_description(to_regclass($walser_text$"public"."outbox_walser"$walser_text$), 'pg_class') = 'The trigger keeps the rows of the outbox.') THEN
        RAISE 'the outbox keeps its published rows; give --keep-rows again, or empty it first';
    END IF;
    IF EXISTS (SELECT FROM pg_constraint WHERE confrelid = own) THEN
        RAISE 'a foreign key refers to the outbox; give --keep-rows';
    END IF;
    IF EXISTS (SELECT FROM pg_trigger WHERE tgrelid = own AND NOT tgisinternal AND tgtype & 8 <> 0) THEN
        RAISE 'the outbox has a trigger on DELETE; give --keep-rows';
    END IF;
    IF EXISTS (SELECT FROM (SELECT DISTINCT grantee FROM pg_class JOIN pg_attribute ON attrelid = oid,
            LATERAL (SELECT * FROM aclexplode(relacl) UNION SELECT * FROM aclexplode(attacl)) rights
            WHERE privilege_type = 'INSERT' AND (oid = $walser_text$"public"."outbox"$walser_text$::regclass OR oid IN (SELECT relid FROM pg_partition_tree($walser_text$"public"."outbox"$walser_text$::regclass)))) writers WHERE NOT (has_table_privilege(grantee, own, 'SELECT') AND has_table_privilege(grantee, own, 'DELETE'))) THEN
        RAISE 'a role may insert into the outbox, but lacks SELECT or DELETE; grant those, or give --keep-rows';
    END IF;
END $walser$;

DO $walser$ BEGIN PERFORM set_config('walser.is_new', (to_regclass($walser_text$"public"."outbox_walser"$walser_text$) IS NULL)::text, true); END $walser$;

-- The rows that are not published yet. A held row was refused, or follows a refused row of its key.
CREATE TABLE IF NOT EXISTS "public"."outbox_walser" (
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
) WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 10000, vacuum_truncate = false);

-- The batches that the relay is sending.
CREATE TABLE IF NOT EXISTS "public"."outbox_walser_round" (
    single boolean PRIMARY KEY DEFAULT true CHECK (single),
    version bigint NOT NULL DEFAULT 0,
    batches text
);

DO $walser$ BEGIN
    -- An old snapshot does not show a table that another role has just created.
    IF (SELECT count(*) FROM pg_class WHERE oid IN ($walser_text$"public"."outbox_walser"$walser_text$::regclass, $walser_text$"public"."outbox_walser_round"$walser_text$::regclass)
            AND pg_get_userbyid(relowner) = current_user) <> 2 THEN
        RAISE 'a table of the relay exists, and has another owner than the outbox';
    END IF;
END $walser$;
-- Default privileges must not let a role read or publish. An older queue keeps the grants that people have made.
DO $walser$ DECLARE given record; BEGIN
    FOR given IN SELECT DISTINCT oid::regclass AS own, grantee FROM pg_class, aclexplode(relacl)
        WHERE oid IN ($walser_text$"public"."outbox_walser"$walser_text$::regclass, $walser_text$"public"."outbox_walser_round"$walser_text$::regclass, pg_get_serial_sequence($walser_text$"public"."outbox_walser"$walser_text$, 'number')::regclass)
            AND grantee <> relowner AND current_setting('walser.is_new') = 'true' LOOP
        EXECUTE format('REVOKE ALL ON %s FROM %s', given.own, CASE given.grantee WHEN 0 THEN 'PUBLIC' ELSE given.grantee::regrole::text END);
    END LOOP;
END $walser$;
COMMENT ON TABLE "public"."outbox_walser" IS 'The trigger deletes the rows of the outbox.';
CREATE INDEX IF NOT EXISTS "outbox_walser_held" ON "public"."outbox_walser" (left(key, 200), number) WHERE is_held;
DO $walser$ DECLARE writer text; BEGIN
    FOR writer IN SELECT CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END FROM (SELECT DISTINCT grantee FROM pg_class JOIN pg_attribute ON attrelid = oid,
            LATERAL (SELECT * FROM aclexplode(relacl) UNION SELECT * FROM aclexplode(attacl)) rights
            WHERE privilege_type = 'INSERT' AND (oid = $walser_text$"public"."outbox"$walser_text$::regclass OR oid IN (SELECT relid FROM pg_partition_tree($walser_text$"public"."outbox"$walser_text$::regclass)))) writers LOOP
        EXECUTE format('GRANT INSERT (id, topic, key, type, payload) ON %s TO %s', $walser_text$"public"."outbox_walser"$walser_text$, writer);
    END LOOP;
END $walser$;
-- Such a grant can outlast the right on the outbox, so each insert asks for that right. A person's grant on the whole queue counts too.
CREATE OR REPLACE FUNCTION "public"."outbox_walser_guard"() RETURNS trigger LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $walser$
BEGIN
    IF NOT has_table_privilege(TG_RELID, 'INSERT') AND NOT EXISTS (SELECT FROM pg_partition_tree(to_regclass($walser_text$"public"."outbox"$walser_text$))
            WHERE pg_trigger_depth() > 1 AND has_any_column_privilege(relid, 'INSERT') AND NOT row_security_active(relid)) THEN
        RAISE insufficient_privilege USING MESSAGE = 'this role may not publish: it needs INSERT on the outbox without row-level security, or on the whole queue';
    END IF;
    RETURN NULL;
END $walser$;
CREATE OR REPLACE TRIGGER walser BEFORE INSERT ON "public"."outbox_walser"
WHEN (NOT coalesce(pg_trigger_depth() > 0 AND has_any_column_privilege(to_regclass($walser_text$"public"."outbox"$walser_text$), 'INSERT')
    AND NOT row_security_active(to_regclass($walser_text$"public"."outbox"$walser_text$)), false))
EXECUTE FUNCTION "public"."outbox_walser_guard"();
ALTER TABLE "public"."outbox_walser" ENABLE ALWAYS TRIGGER walser;
INSERT INTO "public"."outbox_walser_round" DEFAULT VALUES ON CONFLICT DO NOTHING;

-- The trigger runs at the commit, so the numbers follow the order in which transactions got their locks.
CREATE OR REPLACE FUNCTION "public"."outbox_walser_add"() RETURNS trigger LANGUAGE plpgsql
SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $walser$
BEGIN
    INSERT INTO "public"."outbox_walser" (id, topic, key, type, payload)
    SELECT NEW."id"::text, NEW."aggregatetype"::text, NEW."aggregateid"::text, NEW."type"::text, coalesce(
        (CASE WHEN pg_typeof(NEW."payload") = 'bytea'::regtype THEN NEW."payload"::text END)::bytea,
        convert_to(NEW."payload"::text, 'UTF8'));
    DELETE FROM "public"."outbox" AS moved WHERE moved.ctid = NEW.ctid AND moved.tableoid = TG_RELID;
    IF NOT FOUND THEN DELETE FROM "public"."outbox" AS moved WHERE moved."id" = NEW."id"; END IF;
    RETURN NULL;
END $walser$;
-- A function that is replaced keeps its owner, who could change it again.
DO $walser$ BEGIN
    IF EXISTS (SELECT FROM pg_proc WHERE oid IN (to_regprocedure($walser_text$"public"."outbox_walser_guard"$walser_text$ || '()'), to_regprocedure($walser_text$"public"."outbox_walser_add"$walser_text$ || '()'))
            AND pg_get_userbyid(proowner) <> current_user) THEN
        RAISE 'a function of the relay exists, and has another owner than the outbox';
    END IF;
END $walser$;
DROP TRIGGER IF EXISTS walser ON "public"."outbox";
CREATE CONSTRAINT TRIGGER walser AFTER INSERT ON "public"."outbox"
DEFERRABLE INITIALLY DEFERRED FOR EACH ROW
-- The first test is always true. It makes PostgreSQL refuse to drop or retype these columns, which would break the commits.
-- The second leaves out the rows that a logical subscriber gets from its publisher.
WHEN (num_nulls(NEW."id", NEW."aggregatetype", NEW."aggregateid", NEW."type", NEW."payload") >= 0 AND (current_setting('session_replication_role') <> 'replica' OR current_query() IS NOT NULL
    OR pg_trigger_depth() > 0))
EXECUTE FUNCTION "public"."outbox_walser_add"();
ALTER TABLE "public"."outbox" ENABLE ALWAYS TRIGGER walser;

-- What the trigger cannot do fails here, and not at a program's commit.
EXPLAIN DELETE FROM "public"."outbox" WHERE ctid = '(0,0)' AND "id" = "id";
INSERT INTO "public"."outbox_walser" (id, topic, key, type, payload)
    SELECT NEW."id"::text, NEW."aggregatetype"::text, NEW."aggregateid"::text, NEW."type"::text, coalesce(
        (CASE WHEN pg_typeof(NEW."payload") = 'bytea'::regtype THEN NEW."payload"::text END)::bytea,
        convert_to(NEW."payload"::text, 'UTF8'))
    FROM "public"."outbox" AS NEW WHERE false;
RESET ROLE;
RESET search_path;
