// Checks PostgreSQL's JDBC driver against a node. The game has the 200 events that `clients.rs` imports.
//
// Usage: java -Duser.timezone=GMT+01:00 -cp postgresql.jar Jdbc.java PORT

import java.math.BigDecimal;
import java.sql.*;
import java.time.*;
import java.util.*;

public class Jdbc {
    interface Work<T> {
        T run() throws SQLException;
    }

    static final List<String> failures = new ArrayList<>();

    /** Records a failure unless the result of `work` prints as `expected`. */
    static void check(String name, String expected, Work<?> work) {
        try {
            String found = String.valueOf(work.run());
            if (!found.equals(expected)) failures.add(name + ": expected " + expected + ", found " + found);
        } catch (SQLException error) {
            failures.add(name + ": " + error.getSQLState() + " " + error.getMessage());
        }
    }

    /** Reads the named columns, joined by spaces. */
    static List<String> rows(ResultSet result, String... columns) throws SQLException {
        List<String> rows = new ArrayList<>();
        while (result.next()) {
            List<String> cells = new ArrayList<>();
            for (String column : columns) cells.add(result.getString(column));
            rows.add(String.join(" ", cells));
        }
        result.close();
        return rows;
    }

    static void contains(String name, String row, Work<ResultSet> call, String... columns) {
        check(name, row, () -> {
            List<String> rows = rows(call.run(), columns);
            return rows.contains(row) ? row : rows;
        });
    }

    static void empty(String name, Work<ResultSet> call) {
        check(name, "[]", () -> rows(call.run()));
    }

    static void metadata(DatabaseMetaData meta) {
        contains("getCatalogs", "clients", meta::getCatalogs, "TABLE_CAT");
        contains("getSchemas", "public", meta::getSchemas, "TABLE_SCHEM");
        contains("getSchemas of a pattern", "public", () -> meta.getSchemas("clients", "pub%"), "TABLE_SCHEM");
        contains("getTables", "public events TABLE", () -> meta.getTables(null, null, "%", null),
                "TABLE_SCHEM", "TABLE_NAME", "TABLE_TYPE");
        check("getTables of a pattern", "[events]", () ->
                rows(meta.getTables("clients", "public", "event_", new String[] {"TABLE", "VIEW"}), "TABLE_NAME"));
        contains("getColumns", "events event_time timestamptz", () -> meta.getColumns(null, "public", "events", "%"),
                "TABLE_NAME", "COLUMN_NAME", "TYPE_NAME");
        check("getColumns of a pattern", "[price 8]", () ->
                rows(meta.getColumns("clients", null, "events", "pri%"), "COLUMN_NAME", "DATA_TYPE"));
        contains("getTypeInfo", "int8", meta::getTypeInfo, "TYPE_NAME");
        contains("getFunctions", "lower", () -> meta.getFunctions(null, null, "lower"), "FUNCTION_NAME");
        contains("getFunctionColumns", "text", () -> meta.getFunctionColumns(null, null, "md5", "%"), "TYPE_NAME");
        contains("getFunctionColumns with named arguments", "from_json json",
                () -> meta.getFunctionColumns(null, null, "json_each", "%"), "COLUMN_NAME", "TYPE_NAME");
        contains("getTablePrivileges", "events SELECT", () -> meta.getTablePrivileges(null, "public", "events"),
                "TABLE_NAME", "PRIVILEGE");
        contains("getColumnPrivileges", "price SELECT", () -> meta.getColumnPrivileges(null, "public", "events", "%"),
                "COLUMN_NAME", "PRIVILEGE");
        empty("getPrimaryKeys", () -> meta.getPrimaryKeys(null, "public", "events"));
        empty("getBestRowIdentifier", () -> meta.getBestRowIdentifier(null, "public", "events", 0, true));
        empty("getIndexInfo", () -> meta.getIndexInfo(null, "public", "events", false, true));
        empty("getImportedKeys", () -> meta.getImportedKeys(null, "public", "events"));
        empty("getExportedKeys", () -> meta.getExportedKeys(null, "public", "events"));
        empty("getCrossReference", () -> meta.getCrossReference(null, "public", "events", null, "public", "players"));
        empty("getProcedures", () -> meta.getProcedures(null, "public", "%"));
        empty("getProcedureColumns", () -> meta.getProcedureColumns(null, "public", "%", "%"));
        empty("getUDTs", () -> meta.getUDTs(null, "public", "%", null));
        check("getSQLKeywords", "true", () -> meta.getSQLKeywords().contains("ilike"));
        check("getMaxColumnNameLength", "63", meta::getMaxColumnNameLength);
        check("getDefaultTransactionIsolation", "2", meta::getDefaultTransactionIsolation);
    }

    /** Runs a query often enough for the driver to switch to a named statement and the binary format. */
    static void query(Connection connection, String expected, String sql, Object... values) {
        check(sql, "[" + expected + "]", () -> {
            Set<Object> results = new HashSet<>();
            try (PreparedStatement statement = connection.prepareStatement(sql)) {
                for (int run = 0; run < 7; run++) {
                    for (int at = 0; at < values.length; at++) statement.setObject(at + 1, values[at]);
                    ResultSet result = statement.executeQuery();
                    results.add(result.next() ? result.getObject(1) : null);
                }
            }
            return results;
        });
    }

    static void parameters(Connection connection) throws SQLException {
        String count = "SELECT count(*) FROM events WHERE ";
        query(connection, "7", "SELECT count(*) FROM (SELECT * FROM events LIMIT ?) e", 7);
        query(connection, "10", count + "player_id = ? AND price > ?", "p1", 1);
        query(connection, "100", count + "price = ?", new BigDecimal("1.50"));
        Array players = connection.createArrayOf("text", new String[] {"p1", "p2"});
        query(connection, "40", count + "player_id = ANY (?)", players);
        // The driver sends the JVM's zone, which is one hour east of UTC.
        OffsetDateTime midnight = OffsetDateTime.parse("2026-05-01T00:00Z");
        query(connection, "2026-05-01 01:00:00+01", "SELECT ?::text", midnight);
        query(connection, "6", count + "event_time < ?", Timestamp.valueOf("2026-05-01 02:00:00"));
        query(connection, "6", count + "event_time < ?", midnight.plusHours(1));
        query(connection, "2026-05-01 01:00:00.0", "SELECT timestamptz '2026-05-01 00:00Z'");
        query(connection, "2026-05-01 01:00:00.0", "SELECT min(event_time) FROM events");
    }

    static void transactions(Connection connection) throws SQLException {
        connection.setAutoCommit(false);
        check("fetch size", "200", () -> {
            try (Statement statement = connection.createStatement()) {
                statement.setFetchSize(30);
                return rows(statement.executeQuery("SELECT player_id FROM events"), "player_id").size();
            }
        });
        check("batch", "[1, 1, 1]", () -> {
            String sql = "INSERT INTO events (player_id, event_time, event_type, price) VALUES (?, ?, 'batch', ?)";
            try (PreparedStatement statement = connection.prepareStatement(sql)) {
                for (int day = 1; day <= 3; day++) {
                    statement.setString(1, "java");
                    statement.setObject(2, LocalDateTime.of(2026, 6, day, 0, 0));
                    statement.setBigDecimal(3, new BigDecimal("0.25"));
                    statement.addBatch();
                }
                return Arrays.toString(statement.executeBatch());
            }
        });
        connection.setAutoCommit(true);
        query(connection, "0.75", "SELECT sum(price) FROM events WHERE event_type = 'batch'");
    }

    public static void main(String[] arguments) throws SQLException {
        String url = "jdbc:postgresql://127.0.0.1:" + arguments[0] + "/clients?user=galoo";
        try (Connection connection = DriverManager.getConnection(url)) {
            metadata(connection.getMetaData());
            parameters(connection);
            transactions(connection);
        }
        failures.forEach(System.err::println);
        System.exit(failures.isEmpty() ? 0 : 1);
    }
}
