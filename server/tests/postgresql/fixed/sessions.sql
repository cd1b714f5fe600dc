-- Session state, definitions and catalogs, as drivers and BI tools use them.

-- case: prepared-statements
PREPARE between_scores (bigint, bigint, boolean) AS
SELECT n FROM events WHERE score BETWEEN $1 AND $2 AND won = $3 ORDER BY n;
EXECUTE between_scores(-500, 500, true);
EXECUTE between_scores(0, 999, false);
DEALLOCATE between_scores;
-- expect: error
EXECUTE between_scores(0, 1, true);

-- case: transactions
START TRANSACTION READ ONLY, ISOLATION LEVEL REPEATABLE READ;
SAVEPOINT outer_step;
SAVEPOINT inner_step;
SELECT max(score) FROM public.events;
RELEASE SAVEPOINT inner_step;
-- expect: error
SELECT 1 / (n - n) FROM events;
ROLLBACK TO outer_step;
SELECT min(score) FROM public.events;
END;

-- case: chained-transactions
CREATE TEMP TABLE chained (n bigint);
BEGIN ISOLATION LEVEL REPEATABLE READ;
INSERT INTO chained VALUES (1);
COMMIT AND CHAIN;
SHOW transaction_isolation;
DELETE FROM chained WHERE true;
ROLLBACK AND CHAIN;
DELETE FROM chained WHERE true;
ROLLBACK;
SELECT n FROM chained;
-- expect: error
COMMIT AND CHAIN;
-- expect: error
BEGIN INSERT INTO chained VALUES (2);
DROP TABLE chained;

-- case: copy-to-the-client
COPY (SELECT n, item AS "item, quoted", won FROM events ORDER BY n) TO STDOUT WITH CSV HEADER;

-- case: tables-and-columns
SELECT table_schema, table_name, table_type FROM information_schema.tables WHERE table_name LIKE 'event_';
SELECT a.attname, pg_catalog.format_type(a.atttypid, a.atttypmod) FROM pg_catalog.pg_attribute a
WHERE a.attrelid = 'public.events'::regclass AND a.attname IN ('won', 'ratio', 'coins', 'item') ORDER BY a.attname;

-- case: identity-of-the-session
SELECT current_user, session_user, current_schema();
SELECT current_database();
-- reference:
VALUES ('g');

-- case: functions-of-types
SELECT typname, typreceive::text LIKE 'array%' AS is_array FROM pg_type
WHERE typsend <> 0 AND typname IN ('bool', 'int8', '_int8', '_text') ORDER BY typname;

-- case: definition-of-a-view
CREATE VIEW high_scores AS SELECT n, score FROM events WHERE score > 875;
SELECT strpos(pg_get_viewdef(oid), '875') > 0 AS has_condition FROM pg_class WHERE oid = 'high_scores'::regclass;
SELECT pg_get_viewdef('high_scores'::regclass, true) ILIKE '%select%events%' AS has_query;
DROP VIEW high_scores;

-- case: names-with-the-database
CREATE VIEW g.public."winners" AS (SELECT DISTINCT player_id FROM g.public.events WHERE won AND level > 4);
-- reference:
CREATE VIEW "winners" AS SELECT DISTINCT player_id FROM events WHERE won AND level > 4;
SELECT * FROM "winners" ORDER BY player_id;
DROP VIEW "g"."public"."winners";
-- reference:
DROP VIEW "winners";

-- case: search-path-never-changes-another-table
CREATE SCHEMA staging;
CREATE TABLE prizes AS SELECT 100 AS gold;
CREATE TABLE staging.prizes AS SELECT 7 AS gold;
SET search_path = staging, public;
UPDATE prizes SET gold = 0;
INSERT INTO prizes VALUES (1);
SELECT (SELECT sum(gold) FROM public.prizes) AS live, (SELECT sum(gold) FROM prizes) AS staged;
DELETE FROM prizes;
TRUNCATE prizes;
ALTER TABLE prizes RENAME TO rewards;
DROP TABLE rewards;
CREATE TABLE prizes AS SELECT 9 AS gold;
INSERT INTO staging.prizes VALUES (8);
SET search_path = public, staging;
UPDATE prizes SET gold = gold * 2;
SET search_path = staging;
CREATE TEMP TABLE prizes (gold int);
INSERT INTO prizes VALUES (5000);
DROP TABLE prizes;
SELECT (SELECT sum(gold) FROM public.prizes) AS live, (SELECT sum(gold) FROM staging.prizes) AS staged;
DROP TABLE public.prizes;
DROP TABLE staging.prizes;

-- case: listing-tables-and-columns
SHOW TABLES;
-- reference:
VALUES ('events', 'BASE TABLE'), ('players', 'BASE TABLE'), ('state', 'BASE TABLE'), ('state_versions', 'BASE TABLE');
DESCRIBE SELECT player_id, event_time, price, level::numeric AS level FROM events;
-- reference:
VALUES ('player_id', 'text', 'NO'), ('event_time', 'timestamp with time zone', 'NO'),
    ('price', 'double precision', 'YES'), ('level', 'numeric', 'YES');
CREATE TEMP TABLE kits (name text PRIMARY KEY, size int);
DESCRIBE kits;
-- reference:
VALUES ('name', 'text', 'NO'), ('size', 'integer', 'YES');
