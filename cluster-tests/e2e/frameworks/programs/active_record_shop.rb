# ActiveRecord runs two migrations, dumps the schema and uses its models.

require "active_record"
require "stringio"

def check(found, expected)
  raise "expected #{expected.inspect}, found #{found.inspect}" unless found == expected
end

MIGRATIONS = {
  "1_create_items" => <<~RUBY,
    create_table :items do |t|
      t.string :name, limit: 30, null: false, index: { unique: true }
      t.string :kind, comment: "a shelf"
      t.jsonb :details
      t.timestamps
    end
  RUBY
  "2_add_stock" => <<~RUBY
    add_column :items, :stock, :integer, default: 0, null: false
    change_column :items, :name, :string, limit: 60
    add_index :items, :kind
    execute "CREATE MATERIALIZED VIEW totals AS
      SELECT kind, sum(stock) AS total FROM items GROUP BY 1"
  RUBY
}

ActiveRecord::Base.establish_connection(adapter: "postgresql", database: "alluvium")
Dir.mkdir("migrate")
MIGRATIONS.each do |file, body|
  header = "class #{file[2..].camelize} < ActiveRecord::Migration[6.1]"
  File.write("migrate/#{file}.rb", "#{header}\ndef change\n#{body}end\nend\n")
  ActiveRecord::MigrationContext.new("migrate", ActiveRecord::SchemaMigration).migrate
end
schema = ActiveRecord::SchemaDumper.dump(ActiveRecord::Base.connection, StringIO.new).string
[
  'create_table "items", force: :cascade',
  't.string "name", limit: 60, null: false',
  't.string "kind", comment: "a shelf"',
  't.integer "stock", default: 0, null: false',
  't.index ["name"], name: "index_items_on_name", unique: true'
].each { |line| raise "#{line} is not in\n#{schema}" unless schema.include?(line) }

class Item < ActiveRecord::Base; end
class Total < ActiveRecord::Base; end

Item.transaction do
  Item.create!(name: "saw", kind: "tool", stock: 2, details: { teeth: 40 })
  Item.create!(name: "axe", kind: "tool").update!(stock: 3)
end
begin
  Item.transaction do
    Item.lock.find(1).update!(stock: 100)
    Item.create!(name: "saw")
  end
  raise "a name was accepted twice"
rescue ActiveRecord::RecordNotUnique
  check Item.find(1).details, { "teeth" => 40 }
end
check Total.pluck(:kind, :total), [["tool", 5]]
