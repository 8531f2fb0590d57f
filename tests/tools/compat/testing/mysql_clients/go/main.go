// Inserts and reads three orders, each in a transaction, and prints each result.
package main

import (
	"database/sql"
	"errors"
	"fmt"
	"os"

	"github.com/go-sql-driver/mysql"
)

func write(db *sql.DB, id int) error {
	tx, err := db.Begin()
	if err != nil {
		return err
	}
	defer tx.Rollback()
	if _, err = tx.Exec("insert into orders values (?, ?, ?, ?)", id, nil, "2020-01-02 03:04:05", 1.5); err != nil {
		return err
	}
	if _, err = tx.Exec("select * from orders where id = ?", id); err != nil {
		return err
	}
	return tx.Commit()
}

func main() {
	db, err := sql.Open("mysql", "tester@tcp(127.0.0.1:"+os.Args[1]+")/test")
	if err != nil {
		panic(err)
	}
	for id := 1; id <= 3; id++ {
		var refusal *mysql.MySQLError
		if err := write(db, id); err == nil {
			fmt.Println("ok")
		} else if errors.As(err, &refusal) {
			fmt.Println(refusal.Number)
		} else {
			fmt.Println("lost")
		}
	}
}
