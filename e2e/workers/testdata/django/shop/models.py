from django.db import connection, models


class Order(models.Model):
    def ship(self) -> None:
        """Breaks the connection without telling Django, as a restart of the database would."""
        connection.connection.close()


with connection.cursor() as cursor:
    cursor.execute("CREATE TABLE shop_order AS SELECT 1 AS id")
