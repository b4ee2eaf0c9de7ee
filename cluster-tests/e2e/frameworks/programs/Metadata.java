// JDBC's metadata calls on the schema of shop.sql.

import java.sql.*;
import java.util.*;

public class Metadata {
    static void check(ResultSet rows, String columns, String... expected) throws SQLException {
        var found = new ArrayList<String>();
        while (rows.next()) {
            var row = new StringJoiner(" ");
            for (String column : columns.split(" ")) row.add(rows.getString(column));
            found.add(row.toString());
        }
        if (!found.equals(List.of(expected))) throw new AssertionError(columns + ": " + found);
    }

    public static void main(String[] arguments) throws SQLException {
        String url = "jdbc:postgresql://127.0.0.1:" + System.getenv("PGPORT") + "/alluvium";
        var db = DriverManager.getConnection(url, System.getenv("PGUSER"), "");
        var meta = db.getMetaData();
        check(meta.getTables(null, "public", "%", new String[] {"TABLE", "MATERIALIZED VIEW"}),
            "TABLE_NAME REMARKS", "totals null", "items for sale");
        check(meta.getColumns(null, "public", "items", "%"), "COLUMN_NAME TYPE_NAME REMARKS",
            "id serial null", "name varchar null", "kind text a shelf", "stock int4 null");
        check(meta.getPrimaryKeys(null, "public", "items"), "COLUMN_NAME KEY_SEQ PK_NAME",
            "id 1 items_pkey");
        check(meta.getIndexInfo(null, "public", "items", false, false),
            "INDEX_NAME COLUMN_NAME ASC_OR_DESC",
            "items_name_key name A", "items_pkey id A", "by_kind kind A", "by_kind stock D");
        check(meta.getBestRowIdentifier(null, "public", "items", 0, false), "COLUMN_NAME", "id");
        check(meta.getImportedKeys(null, "public", "items"), "FK_NAME");
        check(meta.getFunctions(null, "public", "%"), "FUNCTION_NAME");
        check(meta.getProcedures(null, "public", "%"), "PROCEDURE_NAME");
        check(meta.getSchemas(null, "pub%"), "TABLE_SCHEM", "public");
        if (!meta.getSQLKeywords().contains("ilike")) throw new AssertionError("keywords");
        if (!meta.getTypeInfo().next()) throw new AssertionError("types");
        check(db.createStatement().executeQuery("SELECT * FROM totals"), "kind total", "tool 5");
    }
}
